import {
  Background,
  Controls,
  type Dimensions,
  type OnEdgesChange,
  type OnNodesChange,
  ReactFlow,
  useReactFlow,
} from "@xyflow/react";
import {
  type Dispatch,
  type DragEvent,
  type KeyboardEvent,
  type ReactNode,
  type RefObject,
  type SetStateAction,
  useMemo,
  useState,
} from "react";
import { useTheme } from "../../ui";
import { type CanvasEdge, ConnectionEdge } from "./ConnectionEdge";
import { canConnect, connect, findLayer, inputsOf, move } from "./edits";
import { type CanvasNode, LayerNode } from "./LayerNode";
import { connectionsOf, detourOf, NODE_HEIGHT, NODE_WIDTH, nodeIds, positionOf } from "./layout";
import { DRAG_TYPE } from "./Palette";
import {
  type Catalogue,
  type Edit,
  type Graph,
  INPUT,
  type Model,
  type Operation,
  OUTPUT,
  type Point,
  type Report,
} from "./types";
import { type CameraTarget, useCamera } from "./useCamera";
import { findOperation, formatProblem, formatShape, formatValue, groupColor, lookUp, nodeReport } from "./values";

const NODE_TYPES = { layer: LayerNode };
const EDGE_TYPES = { connection: ConnectionEdge };

interface Props {
  ref: RefObject<HTMLElement | null>;
  catalogue: Catalogue;
  model: Model;
  report: Report | undefined;
  edit: Edit;
  cameraTarget: CameraTarget;
  /** The ids of the selected nodes and connections. */
  selection: string[];
  setSelection: Dispatch<SetStateAction<string[]>>;
  onInspect: () => void;
  onAdd: (operation: Operation, position: Point) => void;
  onRemove: (ids: string[]) => void;
  children: ReactNode;
}

/** Draws the graph, and turns gestures and keys into edits. */
export function Canvas({
  ref,
  catalogue,
  model,
  report,
  edit,
  cameraTarget,
  selection,
  setSelection,
  onInspect,
  onAdd,
  onRemove,
  children,
}: Props) {
  const { graph } = model;
  const flow = useReactFlow();
  const theme = useTheme();
  const [sizes, setSizes] = useState<Record<string, Dimensions>>({});
  const [dragPositions, setDragPositions] = useState<Record<string, Point>>({});
  const [keyboardSource, setKeyboardSource] = useState("");
  const isConnecting = nodeIds(graph).includes(keyboardSource);
  useCamera(model, cameraTarget);

  const restingNodes = useMemo(
    () =>
      nodeIds(model.graph).map((id): CanvasNode => {
        const [x, y] = positionOf(model, id);
        const data = nodeData(catalogue, model.graph, report, id);
        const problems = data.report?.problems.map(formatProblem) ?? [];
        const ariaLabel = [
          `${data.title} ${data.subtitle}, shape ${formatShape(data.report?.shape)}.`,
          ...problems,
        ].join(" ");
        const measured = lookUp(sizes, id);
        return {
          id,
          type: "layer",
          position: { x, y },
          width: NODE_WIDTH,
          measured,
          selected: selection.includes(id),
          data,
          ariaLabel,
        };
      }),
    [catalogue, model, report, selection, sizes],
  );
  const nodes = restingNodes.map((node) => {
    const point = lookUp(dragPositions, node.id);
    return point ? { ...node, position: { x: point[0], y: point[1] } } : node;
  });
  const edges = useMemo(() => {
    const points = Object.values(model.positions);
    return connectionsOf(model.graph).map(({ index, ...edge }): CanvasEdge => ({
      ...edge,
      type: "connection",
      targetHandle: String(index),
      selected: selection.includes(edge.id),
      data: { detourX: detourOf(points, positionOf(model, edge.source), positionOf(model, edge.target)) },
    }));
  }, [model, selection]);

  function select(id: string, isSelected: boolean) {
    setSelection((ids) => [...ids.filter((other) => other !== id), ...(isSelected ? [id] : [])]);
  }

  const onNodesChange: OnNodesChange<CanvasNode> = (changes) => {
    const newSizes: Record<string, Dimensions> = {};
    const positions: Record<string, Point> = {};
    let isDragging = false;
    for (const change of nodes.flatMap((node) => changes.getForNode(node.id))) {
      if (change.type === "select") select(change.id, change.selected);
      if (change.type === "dimensions" && change.dimensions) newSizes[change.id] = change.dimensions;
      if (change.type === "position" && change.position) {
        positions[change.id] = [Math.round(change.position.x), Math.round(change.position.y)];
        isDragging = Boolean(change.dragging);
      }
    }
    if (Object.keys(newSizes).length) setSizes((oldSizes) => ({ ...oldSizes, ...newSizes }));
    if (!Object.keys(positions).length) return;
    setDragPositions(isDragging ? positions : {});
    if (!isDragging) edit((current) => move(current, positions), `move ${Object.keys(positions).join()}`);
  };

  const onEdgesChange: OnEdgesChange<CanvasEdge> = (changes) => {
    for (const change of edges.flatMap((edge) => changes.getForEdge(edge.id))) {
      if (change.type === "select") select(change.id, change.selected);
    }
  };

  /** Connects to a node as a whole: to its free port, or in place of its last input. */
  function connectNodes(source: string, target: string) {
    const index = nodeData(catalogue, graph, report, target).ports - 1;
    if (canConnect(source, target)) edit((current) => connect(current, source, target, index));
  }

  function onKeyDown(event: KeyboardEvent) {
    if (event.ctrlKey || event.metaKey || event.altKey) return;
    const id = nodeIdOf(event.target);
    if (event.key === "Delete" || event.key === "Backspace") onRemove(id && !selection.includes(id) ? [id] : selection);
    if (event.key === "Escape") setKeyboardSource("");
    if (!id) return;
    if (isConnecting && ["c", "C", "Enter"].includes(event.key)) {
      connectNodes(keyboardSource, id);
      setKeyboardSource("");
    } else if (event.key.toLowerCase() === "c" && id !== OUTPUT) setKeyboardSource(id);
    else if (event.key === "Enter") onInspect();
  }

  function onDrop(event: DragEvent) {
    const operation = findOperation(catalogue, event.dataTransfer.getData(DRAG_TYPE));
    if (!operation) return;
    const { x, y } = flow.screenToFlowPosition({ x: event.clientX, y: event.clientY });
    onAdd(operation, [Math.round(x - NODE_WIDTH / 2), Math.round(y - NODE_HEIGHT / 2)]);
  }

  return (
    <section
      ref={ref}
      className="editor-canvas"
      aria-label="Canvas"
      tabIndex={-1}
      onKeyDown={onKeyDown}
      onDrop={onDrop}
    >
      <ReactFlow
        nodes={nodes}
        edges={edges}
        nodeTypes={NODE_TYPES}
        edgeTypes={EDGE_TYPES}
        onNodesChange={onNodesChange}
        onEdgesChange={onEdgesChange}
        onNodeClick={onInspect}
        onEdgeClick={onInspect}
        isValidConnection={({ source, target }) => canConnect(source, target)}
        onConnect={({ source, target, targetHandle }) =>
          edit((current) => connect(current, source, target, Number(targetHandle)))
        }
        onConnectEnd={(event, { isValid, fromHandle }) => {
          const target = nodeIdOf(event.target);
          if (!isValid && target && fromHandle?.type === "source") connectNodes(fromHandle.nodeId, target);
        }}
        deleteKeyCode={null}
        panActivationKeyCode={null}
        edgesFocusable={false}
        elevateEdgesOnSelect={false}
        minZoom={0.1}
        maxZoom={1.5}
        forceColorMode={theme}
      >
        <Background gap={16} />
        <Controls showInteractive={false} fitViewOptions={{ maxZoom: 1 }} />
      </ReactFlow>
      <div className="editor-hint" role="status">
        {isConnecting && `Connecting ${keyboardSource}. Tab to a node and press Enter, or Escape to cancel.`}
      </div>
      {children}
    </section>
  );
}

export function nodeIdOf(target: EventTarget | null): string | undefined {
  return target instanceof Element ? target.closest<HTMLElement>(".react-flow__node")?.dataset.id : undefined;
}

function nodeData(catalogue: Catalogue, graph: Graph, report: Report | undefined, id: string): CanvasNode["data"] {
  const operation = findOperation(catalogue, findLayer(graph, id)?.op);
  const connectedPorts = inputsOf(graph, id).length;
  const common = { color: groupColor(catalogue, operation?.group), connectedPorts, report: nodeReport(report, id) };
  if (id === INPUT) return { ...common, title: "Input", subtitle: formatValue(graph.input.dtype), ports: 0 };
  if (!operation) return { ...common, title: "Output", subtitle: "goes to the loss", ports: 1 };
  const ports = Math.max(operation.min_inputs, connectedPorts + Number(connectedPorts < operation.max_inputs));
  return { ...common, title: operation.name, subtitle: id, ports };
}
