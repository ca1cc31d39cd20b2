// Small parts that the lists and the pages of this screen share.

import { Download } from "lucide-react";
import type { ComponentProps } from "react";

import { download, toApiError, useAction } from "../../api";
import { Badge, Button, formatCyxAmount, formatPercent, formatTime, Prose, toast } from "../../ui";
import { toneOf } from "../tones";
import type { Job, RunRow, TimedEvent, Verification } from "./types";

interface StateProps {
  state: string;
  progress?: number | null | undefined;
  detail?: string | undefined;
}

export function State({ state, progress, detail }: StateProps) {
  return (
    <Badge dot tone={toneOf(state)} title={detail}>
      <span className="runs-state">{state === "worker offline" ? "worker unreachable" : state}</span>
      {state === "running" && !!progress && ` ${formatPercent(progress)}`}
    </Badge>
  );
}

export function UnverifiedMark({ verification }: { verification: Verification | null }) {
  return (
    verification?.verdict === "not verified" && (
      <div className="small runs-unverified" title={verification.detail}>
        not verified
      </div>
    )
  );
}

export function NameCell({ href, title, subtitle }: { href: string; title: string; subtitle: string }) {
  return (
    <div className="runs-name-cell">
      <a className="runs-name truncate" href={href} title={title}>
        <bdi>{title}</bdi>
      </a>
      <span className="muted small truncate">{subtitle}</span>
    </div>
  );
}

export function costText({ cost_micro_cyx: cost, locked_micro_cyx: locked }: Job | RunRow): string {
  if (cost === 0 && locked) return `${formatCyxAmount(locked)} locked`;
  return cost === null ? "unknown" : formatCyxAmount(cost);
}

/** Return what a job has earned or cost in CYX, with its sign. */
export function signedAmount(job: Job): string {
  const earned = job.earned_micro_cyx;
  if (job.role === "bought") return (job.cost_micro_cyx ? "−" : "") + costText(job);
  if (earned === null) return job.active && job.price_micro_cyx ? `price ${formatCyxAmount(job.price_micro_cyx)}` : "–";
  return earned ? (earned > 0 ? "+" : "−") + formatCyxAmount(Math.abs(earned)) : "0";
}

export function DownloadButton({
  path,
  filename,
  ...props
}: ComponentProps<typeof Button> & { path: string; filename: string }) {
  const action = useAction(() =>
    download(path, filename).catch((error: unknown) => toast(`Not downloaded: ${toApiError(error).message}`)),
  );
  return <Button icon={Download} busy={action.busy} onClick={action.run} {...props} />;
}

export function Events({ events }: { events: TimedEvent[] }) {
  if (!events.length) return <p className="muted">No events are recorded.</p>;
  return (
    <ol className="runs-events small">
      {events.map(([atMs, text], index) => (
        <li key={index}>
          <time className="muted">{formatTime(atMs)}</time>
          <Prose text={text} />
        </li>
      ))}
    </ol>
  );
}
