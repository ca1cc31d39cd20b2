/** Shows whether a run is good: its figures before and after training, beside guessing. */

import type { Schemas } from "../../api";
import { Badge, Card, formatCount, formatMetric, formatPercent, Notice, Stack, Table } from "../../ui";
import type { Run, RunRow } from "./types";

type Figure = Schemas["QualityFigure"];

const format = (figure: Figure, value: number | null) => (figure.is_share ? formatPercent : formatMetric)(value);

/** The first figure of a run, for the list. */
export function QualityCell({ quality }: Pick<RunRow, "quality">) {
  const figure = quality.figures[0];
  if (!figure) return "–";
  return (
    <div title={quality.warnings.join(" ")}>
      {figure.before !== null && `${format(figure, figure.before)} → `}
      <strong>{format(figure, figure.after)}</strong> {quality.warnings.length > 0 && <Badge tone="warn">check</Badge>}
      <div className="muted small">{figure.label}</div>
    </div>
  );
}

function After({ figure }: { figure: Figure }) {
  return (
    <>
      <strong>{format(figure, figure.after)}</strong>
      {figure.interval && (
        <div className="muted small">95% interval: {figure.interval.map(formatPercent).join(" to ")}</div>
      )}
    </>
  );
}

export function Quality({ run }: { run: Run }) {
  const { figures, warnings } = run.quality;
  if (!figures.length)
    return (
      run.result && (
        <Notice>
          This run has no validation figures, so it is not known how well it does on new data.
          {run.settings?.hold_out === true && " By default, data with fewer than 100 distinct prompts is learnt whole."}
        </Notice>
      )
    );
  const step = figures.at(-1)?.step;
  return (
    <Stack>
      {warnings.map((warning) => (
        <Notice key={warning} tone="warn">
          {warning}
        </Notice>
      ))}
      <Card title="Before and after" description={step ? `Validated at step ${formatCount(step)}.` : undefined} flush>
        <Table
          label="Before and after"
          rows={figures}
          rowKey={(figure) => figure.label}
          columns={[
            { header: "Metric", cell: (figure) => figure.label },
            { header: "Before", numeric: true, cell: (figure) => format(figure, figure.before) },
            { header: "After", numeric: true, cell: (figure) => <After figure={figure} /> },
            { header: "Guessing", numeric: true, cell: (figure) => format(figure, figure.guessing) },
          ]}
        />
      </Card>
    </Stack>
  );
}
