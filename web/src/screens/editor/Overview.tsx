import { Disclosure, Facts, formatCount, Stack } from "../../ui";
import { type Graph, INPUT, OUTPUT, type Report } from "./types";
import { allProblems, formatProblem, formatShape, nodeReport } from "./values";

const LISTED_PROBLEMS_MAX = 30;
const KEYS: [string, string][] = [
  ["/", "Search operations; Enter adds one"],
  ["Tab, Enter", "Reach a node, and select it"],
  ["E", "Edit the node"],
  ["C", "Connect from the node"],
  ["Arrows", "Move the selection"],
  ["Delete", "Remove the selection"],
  ["Shift + drag", "Select several nodes"],
  ["Ctrl + Z", "Undo; with Shift, redo"],
  ["Ctrl + S", "Save as JSON"],
];

interface Props {
  report: Report | undefined;
  onSelect: (id: string) => void;
}

/** Sums up the model while no node is selected. */
export function Overview({ graph, report, onSelect }: Props & { graph: Graph }) {
  return (
    <Stack gap={3}>
      <header>
        <h2>Model</h2>
        <p className="muted small">
          Select a node to edit it. To connect two nodes, drag from the dot under the first.
        </p>
      </header>
      <ProblemList report={report} onSelect={onSelect} />
      <Facts
        items={[
          ["Layers", formatCount(graph.nodes.length)],
          ["Parameters", formatCount(report?.parameters ?? null)],
          ["Input", formatShape(nodeReport(report, INPUT)?.shape)],
          ["Output", formatShape(nodeReport(report, OUTPUT)?.shape)],
        ]}
      />
      <Disclosure summary="Keyboard shortcuts">
        <Facts items={KEYS} />
      </Disclosure>
    </Stack>
  );
}

/** Lists the graph's problems. Each leads to its node. */
export function ProblemList({ report, onSelect }: Props) {
  const problems = allProblems(report);
  if (!problems.length) return null;
  return (
    <ul className="editor-problems" aria-label="Problems">
      {problems.slice(0, LISTED_PROBLEMS_MAX).map(({ id, problem }, index) => (
        <li key={index}>
          <button type="button" onClick={() => onSelect(id)}>
            <strong>{id}</strong> {formatProblem(problem)}
          </button>
        </li>
      ))}
      {problems.length > LISTED_PROBLEMS_MAX && (
        <li className="muted small">and {problems.length - LISTED_PROBLEMS_MAX} more</li>
      )}
    </ul>
  );
}
