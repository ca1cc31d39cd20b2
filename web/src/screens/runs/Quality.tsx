/** Shows whether a run is good: one sentence, and its figures before and after training, beside guessing. */

import type { Schemas } from "../../api";
import { Badge, Card, formatCount, formatMetric, formatPercent, Notice, Stack, Table } from "../../ui";
import type { Run, RunRow } from "./types";

type Figure = Schemas["QualityFigure"];

const format = (figure: Figure, value: number | null) => (figure.is_share ? formatPercent : formatMetric)(value);

/** The first figure of a run, for the list. */
export function QualityCell({ quality }: Pick<RunRow, "quality">) {
  const figure = quality.figures[0];
  const badge = quality.warnings.length > 0 && <Badge tone="warn">check</Badge>;
  if (!figure) return <div title={quality.summary}>{badge || "–"}</div>;
  return (
    <div title={[...new Set([quality.summary, ...quality.warnings])].join(" ")}>
      {figure.before !== null && `${format(figure, figure.before)} → `}
      <strong>{format(figure, figure.after)}</strong> {badge}
      <div className="muted small">{figure.label}</div>
    </div>
  );
}

export function QualitySummary({ run: { quality, result, settings } }: { run: Run }) {
  const isLearntWhole = result && !quality.figures.length && settings?.hold_out === true;
  return (
    <Notice tone={quality.is_good === null ? "neutral" : quality.is_good ? "good" : "warn"} title={quality.summary}>
      {isLearntWhole && "By default, data with fewer than 100 distinct prompts is learnt whole."}
    </Notice>
  );
}

function Metric({ figure }: { figure: Figure }) {
  return (
    <>
      {figure.label}
      {figure.origin && <div className="muted small">on {figure.origin}</div>}
    </>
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
  const { figures, summary } = run.quality;
  if (!figures.length) return null;
  const warnings = run.quality.warnings.filter((warning) => warning !== summary && !run.warnings.includes(warning));
  const step = figures.find((figure) => figure.step)?.step;
  return (
    <Stack>
      {warnings.map((warning) => (
        <Notice key={warning} tone="warn">
          {warning}
        </Notice>
      ))}
      <Card
        title="Before and after"
        className="runs-figures"
        description={step ? `Validated at step ${formatCount(step)}.` : undefined}
        flush
      >
        <Table
          label="Before and after"
          rows={figures}
          rowKey={(figure) => String(figures.indexOf(figure))}
          columns={[
            { header: "Metric", cell: (figure) => <Metric figure={figure} /> },
            { header: "Before", numeric: true, cell: (figure) => format(figure, figure.before) },
            { header: "After", numeric: true, cell: (figure) => <After figure={figure} /> },
            { header: "Guessing", numeric: true, cell: (figure) => format(figure, figure.guessing) },
          ]}
        />
      </Card>
    </Stack>
  );
}
