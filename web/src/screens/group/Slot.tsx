import { Progress, formatBytes, formatDuration, formatPercent, shortId } from "../../ui";
import { joinFacts } from "./format";
import type { JobRow, NodeReport, SlotRow } from "./status";

/** Shows a GPU or a group of CPU cores with its load, jobs and sensors. */
export function Slot({ slot, report, jobs }: { slot: SlotRow; report: NodeReport; jobs: JobRow[] }) {
  const memoryKind = slot.kind === "cpu" ? "RAM" : "VRAM";
  const usedBytes = slot.memory_used_bytes ?? 0;
  const totalBytes = slot.memory_total_bytes ?? 0;
  const work = slot.jobs.map((id) => describeJob(id, jobs)).join("; ");
  return (
    <div className="group-slot">
      <div className="group-slot-heading">
        <strong title={`Slot ${slot.id}`}>{slot.name}</strong>
        <span className="numeric" title="Utilisation">
          {formatPercent(slot.utilization)}
        </span>
      </div>
      <Utilization history={report.utilization_history[slot.id] ?? []} stepSeconds={report.history_step_s} />
      <p title={slot.paused}>{work || (slot.paused ? "Paused" : "Free")}</p>
      {totalBytes > 0 && <Progress label={`${memoryKind} in use`} value={usedBytes / totalBytes} />}
      <p className="muted small">
        {totalBytes > 0 && (
          <>
            {memoryKind} {formatBytes(usedBytes)} of {formatBytes(totalBytes)}
            <br />
          </>
        )}
        {joinFacts(
          slot.temperature_celsius !== null && `${Math.round(slot.temperature_celsius)} °C`,
          slot.power_watts !== null && `${Math.round(slot.power_watts)} W`,
          formatThroughput(slot.gflops),
        )}
      </p>
    </div>
  );
}

function Utilization({ history, stepSeconds }: { history: number[]; stepSeconds: number }) {
  const points = history.map((share, index) => `${(100 * index) / (history.length - 1)},${23 - 22 * share}`).join(" ");
  return (
    <svg className="group-utilization" viewBox="0 0 100 24" preserveAspectRatio="none" role="img">
      <title>{`Utilisation over the last ${formatDuration(history.length * stepSeconds)}`}</title>
      {history.length > 1 && (
        <>
          <polygon points={`0,24 ${points} 100,24`} />
          <polyline points={points} />
        </>
      )}
    </svg>
  );
}

function describeJob(id: string, jobs: JobRow[]): string {
  const job = jobs.find((row) => row.job_id === id);
  if (!job) return `job ${shortId(id)}`;
  const name = job.name || `${job.what} ${shortId(id)}`;
  return job.progress ? `${name}, ${formatPercent(job.progress)}` : name;
}

function formatThroughput(gflops: number | null): string {
  if (!gflops) return "";
  return gflops >= 1000 ? `${(gflops / 1000).toFixed(1)} TFLOP/s` : `${Math.round(gflops)} GFLOP/s`;
}
