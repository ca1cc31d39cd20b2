/** Shows what training would make of a file: totals, lengths, errors by line, changes and examples. */

import { NoteList } from "../../forms/NoteList";
import { capitalized, problemText } from "../../forms/schema";
import { Badge, Button, formatCount, formatPercent, Loading, Notice, Row, Stack } from "../../ui";
import type { Lengths, Preview, Report } from "./preview";
import { Samples } from "./Samples";

type OnSkip = (skips: boolean) => void;

export function DataPreview({ preview, onSkip }: { preview: Preview; onSkip: OnSkip }) {
  const { problem, data, report } = preview;
  if (preview.isOffline) return <p className="muted">The preview returns when the studio can be reached.</p>;
  if (problem?.field)
    return <p className="muted">There is no preview until the {problem.field.replaceAll("_", " ")} is corrected.</p>;
  if (problem) {
    return (
      <Notice
        tone="bad"
        actions={
          <Button size="small" onClick={preview.retry}>
            Try again
          </Button>
        }
      >
        {problemText(problem)}
      </Notice>
    );
  }
  if (!report) return <Loading label={capitalized(preview.phase ?? "reading the data")} />;
  return (
    <Stack gap={4}>
      <div role="status">
        <Row gap={2}>
          {data?.status === "working" ? (
            <Badge tone="accent" dot>
              Checking the rest…
            </Badge>
          ) : report.is_aborted ? (
            <Badge tone="bad" dot>
              Not readable to the end
            </Badge>
          ) : (
            <Badge tone={report.problem_count ? "bad" : "good"} dot>
              {report.problem_count
                ? `All checked, ${formatCount(report.problem_count, "error")}`
                : "All checked, no errors"}
            </Badge>
          )}
          {report.examples > 0 && <Badge>{capitalized(report.objective)}</Badge>}
          {report.skipped_count > 0 && (
            <>
              <Badge tone="warn">{formatCount(report.skipped_count, "row")} left out</Badge>
              <Button size="small" variant="ghost" onClick={() => onSkip(false)}>
                Put back
              </Button>
            </>
          )}
        </Row>
      </div>
      {report.problem_count > 0 && <Problems report={report} onSkip={onSkip} />}
      {report.lengths && <Totals report={report} lengths={report.lengths} />}
      {report.notes.length > 0 && (
        <Notice tone="warn">
          <NoteList notes={report.notes} />
        </Notice>
      )}
      <Samples report={report} />
    </Stack>
  );
}

function Problems({ report, onSkip }: { report: Report; onSkip: OnSkip }) {
  const { problem_groups, problem_count } = report;
  const canSkip = report.examples > 0 && !report.is_aborted;
  const skipButton = (
    <Button size="small" onClick={() => onSkip(true)}>
      {problem_count > 1 ? "Leave out these rows" : "Leave out this row"}
    </Button>
  );
  return (
    <Notice
      tone="bad"
      title={`${formatCount(problem_count, "error")} to correct before training`}
      actions={canSkip && skipButton}
    >
      <ul className="finetune-problems" tabIndex={0} aria-label="Errors">
        {problem_groups.map(({ count, places, message, fix }, index) => (
          <li key={index}>
            <strong>{count > 1 ? formatCount(count, "row") : capitalized(places[0] ?? "file")}</strong>
            <span>
              {problemText({ message, fix })}
              {count > 1 && ` In ${places.join(", ")}${count > places.length ? ", …" : "."}`}
            </span>
          </li>
        ))}
      </ul>
    </Notice>
  );
}

function Totals({ report, lengths }: { report: Report; lengths: Lengths }) {
  const { shortest, longest, histogram, bin_width } = lengths;
  const barWidth = Math.min(0.84, histogram.length / 12);
  const highest = Math.max(...histogram);
  const facts = [
    ["Examples", formatCount(report.examples)],
    ["Tokens", formatCount(report.tokens)],
    ["Median length", formatCount(lengths.median, "token")],
    [
      "Trained tokens",
      `${formatCount(report.trained_tokens)} (${formatPercent(report.trained_tokens / report.tokens)})`,
    ],
  ];
  return (
    <div className="finetune-totals">
      <dl className="forms-facts">
        {facts.map(([label, text]) => (
          <div key={label}>
            <dt>{label}</dt>
            <dd>{text}</dd>
          </div>
        ))}
      </dl>
      <figure className="finetune-histogram">
        <svg
          viewBox={`0 0 ${histogram.length} 1`}
          preserveAspectRatio="none"
          role="img"
          aria-label={`Lengths from ${shortest} to ${longest} tokens`}
        >
          {histogram.map((count, bin) => {
            const height = count && Math.max(0.04, count / highest); // A single outlier stays visible.
            const start = shortest + bin * bin_width;
            const range = bin_width > 1 ? `${start} to ${start + bin_width - 1}` : start;
            return (
              <rect key={bin} x={bin + (1 - barWidth) / 2} y={1 - height} width={barWidth} height={height}>
                <title>{`${range} tokens: ${formatCount(count)}`}</title>
              </rect>
            );
          })}
        </svg>
        <figcaption className="muted small">
          <span>{formatCount(shortest)}</span>
          <span>Length in tokens</span>
          <span>{formatCount(longest)}</span>
        </figcaption>
      </figure>
    </div>
  );
}
