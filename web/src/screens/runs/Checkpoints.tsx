import { MessageSquare, Package, StepForward } from "lucide-react";

import { valueAt } from "../../charts/curve";
import { Badge, Button, Card, type Column, formatCount, formatMetric, LinkButton, Row, Table } from "../../ui";
import { chatLink, outputPath } from "./names";
import { DownloadButton } from "./parts";
import type { Output, Run } from "./types";
import type { Curves } from "./useCurves";

type Checkpoint = Run["checkpoints"][number];

export function Checkpoints({
  run,
  curves,
  onExport,
}: {
  run: Run;
  curves: Curves | undefined;
  onExport: (output: Output) => void;
}) {
  const actions = (checkpoint: Checkpoint) => {
    const look = (verb: string) =>
      ({ size: "small", variant: "ghost", "aria-label": `${verb} step ${checkpoint.step}` }) as const;
    return (
      <Row gap={1} justify="end" className="runs-checkpoint-actions">
        {checkpoint.chat_model && (
          <LinkButton {...look("Chat with")} icon={MessageSquare} href={chatLink(checkpoint.chat_model)}>
            Chat
          </LinkButton>
        )}
        {run.actions.includes("continue") && (
          <LinkButton
            {...look("Continue from")}
            icon={StepForward}
            href={`#/finetune?continue=${run.id}&step=${checkpoint.step}`}
          >
            Continue
          </LinkButton>
        )}
        <DownloadButton {...look("Download")} path={outputPath(run.id, checkpoint)} filename={checkpoint.filename}>
          Download
        </DownloadButton>
        {run.actions.includes("export") && (
          <Button {...look("Export")} icon={Package} onClick={() => onExport(checkpoint)}>
            Export
          </Button>
        )}
      </Row>
    );
  };
  const validation = curves?.validation_loss;
  const columns: Column<Checkpoint>[] = [
    {
      header: "Step",
      cell: ({ step }) => (
        <Row>
          {formatCount(step)}
          {step === run.best_step && <Badge tone="good">best</Badge>}
        </Row>
      ),
    },
    {
      header: validation ? "Validation loss" : "Batch loss",
      numeric: true,
      cell: ({ step }) => formatMetric(valueAt(validation ?? curves?.loss, step ?? 0)),
    },
    { header: <span className="visually-hidden">Actions</span>, cell: actions },
  ];
  let empty = "No checkpoints are stored on this machine.";
  if (run.settings && !run.settings.save_steps)
    empty = "This run saves only its result. Set save_steps to keep earlier steps.";
  else if (run.is_active) empty = "A checkpoint appears when the instalment that contains it is paid.";
  return (
    <Card title="Checkpoints" flush className="runs-long-table">
      <Table
        label="Checkpoints"
        rows={run.checkpoints}
        rowKey={({ filename }) => filename}
        columns={columns}
        empty={empty}
      />
    </Card>
  );
}
