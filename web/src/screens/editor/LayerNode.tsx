import { Handle, type Node, type NodeProps, Position, useUpdateNodeInternals } from "@xyflow/react";
import { useEffect, useRef } from "react";
import { formatCount } from "../../ui";
import { type NodeReport, OUTPUT } from "./types";
import { formatProblem, formatShape } from "./values";

export type CanvasNode = Node<{
  title: string;
  subtitle: string;
  color: string;
  ports: number;
  connectedPorts: number;
  report: NodeReport | undefined;
}>;

/** A node on the canvas, with its output shape, its parameter count and its first problem. */
export function LayerNode({ id, data }: NodeProps<CanvasNode>) {
  const { title, subtitle, color, ports, connectedPorts, report } = data;
  const problem = report?.problems[0];
  const updateInternals = useUpdateNodeInternals();
  const measuredPorts = useRef(ports);
  useEffect(() => {
    if (measuredPorts.current !== ports) updateInternals(id);
    measuredPorts.current = ports;
  }, [id, ports, updateInternals]);

  return (
    <div className="editor-node" data-invalid={Boolean(problem)}>
      {Array.from({ length: ports }, (_, index) => (
        <Handle
          key={index}
          id={String(index)}
          type="target"
          position={Position.Top}
          className={ports > 1 ? "editor-numbered-port" : undefined}
          style={{ left: `${(100 * (index + 1)) / (ports + 1)}%` }}
        >
          {ports > 1 && (index < connectedPorts ? index + 1 : "+")}
        </Handle>
      ))}
      <div className="editor-node-line">
        <span className="editor-swatch" style={{ background: color }} />
        <strong className="truncate" title={title}>
          {title}
        </strong>
        <span className="editor-shape">{formatShape(report?.shape)}</span>
      </div>
      <div className="editor-node-line muted">
        <span className="truncate">{subtitle}</span>
        {!!report?.parameters && <span>{formatCount(report.parameters, "parameter")}</span>}
      </div>
      {problem && (
        <div className="editor-node-problem" title={report.problems.map(formatProblem).join("\n")}>
          {formatProblem(problem)}
        </div>
      )}
      {id !== OUTPUT && <Handle type="source" position={Position.Bottom} />}
    </div>
  );
}
