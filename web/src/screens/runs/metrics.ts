// Arranges metrics as charts: training beside validation for one run, and run beside run for a comparison.

import type { Chart } from "../../charts/ChartGroup";
import type { Line } from "../../charts/LineChart";
import { stepTimes } from "./stepTimes";
import type { ChartPoint, Job } from "./types";
import type { Curves } from "./useCurves";

const VALIDATION = "validation_";
const FIRST_METRICS = ["loss", "accuracy"];
const LAST_METRICS = ["learning_rate", "batch_time_ms"];
const RECORDED_NAMES: Record<string, string> = { "learning rate": "learning_rate", "step time, ms": "batch_time_ms" };

export function metricTitle(name: string): string {
  return name === "batch_time_ms"
    ? "Step time (ms)"
    : name.charAt(0).toUpperCase() + name.slice(1).replaceAll("_", " ");
}

/** Return the thinned curves of the status report, under the names that a run's record uses. */
export function jobCurves(job: Job): Curves {
  const curves: Curves = {};
  const add = (name: string, points: ChartPoint[], divisor: number) => {
    for (const [prefix, column] of [
      ["", 1],
      [VALIDATION, 2],
    ] as const) {
      const known = points.filter((point) => point[column] !== null);
      const values = known.map((point) => point[column]! / divisor);
      if (known.length) curves[prefix + name] = { steps: known.map(([step]) => step), values };
    }
  };
  add("loss", job.curve, 1e6);
  for (const [name, points] of Object.entries(job.charts)) add(RECORDED_NAMES[name] ?? name, points, 1);
  return curves;
}

/** Return a job's loss trend. The validation loss is preferred if it has enough points, since batches are noisy. */
export function jobTrend(job: Job): [number, number][] {
  const { loss, validation_loss: validation } = jobCurves(job);
  const curve = validation && validation.steps.length > 2 ? validation : loss;
  return curve?.steps.map((step, index) => [step, curve.values[index]!]) ?? [];
}

function baseMetrics(curveSets: Curves[]): string[] {
  const names = curveSets
    .flatMap(Object.keys)
    .filter((name) => name !== "total_time_ms")
    .map((name) => name.replace(/^(validation|epoch)_/, ""));
  return [...new Set([...FIRST_METRICS, ...names.filter((name) => !LAST_METRICS.includes(name)), ...LAST_METRICS])];
}

function lineOf(curves: Curves, name: string, label: string, color: number): Line[] {
  const curve = name === "batch_time_ms" ? (stepTimes(curves) ?? curves[name]) : curves[name];
  if (!curve) return [];
  if (name.startsWith(VALIDATION)) return [{ label, color, curve, style: "sparse" }];
  // The step time is a mean over an interval, so it is not smoothed again.
  return [{ label, color, curve, style: LAST_METRICS.includes(name) ? "exact" : "noisy" }];
}

export function chartsOfRun(curves: Curves): Chart[] {
  return baseMetrics([curves])
    .map((name) => ({
      title: metricTitle(name),
      lines: [
        ...lineOf(curves, name, name === "batch_time_ms" && !stepTimes(curves) ? "Running mean" : "Training", 1),
        ...lineOf(curves, VALIDATION + name, "Validation", 2),
      ],
    }))
    .filter((chart) => chart.lines.length);
}

export function chartsOfComparison(runs: { label: string; color: number; curves: Curves }[]): Chart[] {
  return baseMetrics(runs.map((run) => run.curves))
    .flatMap((name) => [name, VALIDATION + name])
    .map((name) => ({
      title: metricTitle(name),
      lines: runs.flatMap((run) => lineOf(run.curves, name, run.label, run.color)),
    }))
    .filter((chart) => chart.lines.length);
}
