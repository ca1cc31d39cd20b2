import { CircleAlert, Network, Redo2, Undo2 } from "lucide-react";
import { Badge, Button, DraftStatus, formatCount, IconButton } from "../../ui";
import type { Report } from "./types";
import type { useHistory } from "./useHistory";
import { allProblems } from "./values";

interface Props {
  history: ReturnType<typeof useHistory>;
  report: Report | undefined;
  onArrange: () => void;
  onShowProblems: () => void;
}

/** The bar above the canvas, with the history's buttons and the verdict on the graph. */
export function Toolbar({ history, report, onArrange, onShowProblems }: Props) {
  const problemCount = allProblems(report).length;
  return (
    <div className="editor-toolbar">
      <IconButton icon={Undo2} label="Undo" disabled={!history.canUndo} onClick={history.undo} />
      <IconButton icon={Redo2} label="Redo" disabled={!history.canRedo} onClick={history.redo} />
      <IconButton icon={Network} label="Arrange the nodes" onClick={onArrange} />
      <div className="editor-draft">
        <DraftStatus draft={history.draft} />
      </div>
      <div className="editor-verdict" role="status">
        {!report && <Badge>Not checked</Badge>}
        {report?.is_valid && (
          <Badge tone="good" dot>
            {formatCount(report.parameters, "parameter")}
          </Badge>
        )}
        {problemCount > 0 && (
          <Button size="small" icon={CircleAlert} onClick={onShowProblems}>
            {formatCount(problemCount, "problem")}
          </Button>
        )}
      </div>
    </div>
  );
}
