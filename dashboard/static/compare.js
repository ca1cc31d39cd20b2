// Compares the jobs that are ticked in the list: their curves on the same axes, and their last values.

import {chartGrid, column, lineChart, metricsOf} from "./curve.js";
import {$, box, cyx, element, figure, fill, redraw, short} from "./parts.js";

export const COMPARED_MAX = 6;  // as many as there are colours
const chosen = new Map();  // row key -> {job, colour}; a job stays selected even after it leaves the list

export const isCompared = (key) => chosen.has(key);
export const isFull = () => chosen.size >= COMPARED_MAX;
export const clearCompared = () => chosen.clear();

/** Add or update a job, or remove it if `job` is missing. It keeps its colour while others come and go. */
export function compare(key, job) {
  const used = [...chosen.values()].map((entry) => entry.colour);
  const free = Array.from({length: COMPARED_MAX}, (_, index) => `run${index}`).find((colour) => !used.includes(colour));
  if (job) chosen.set(key, {job, colour: chosen.get(key)?.colour ?? free});
  else chosen.delete(key);
}

export function showComparison() {
  $("compare").hidden = !chosen.size;
  const width = $("compare-charts").clientWidth;
  redraw($("compare-charts"), [[...chosen.values()], width], () => {
    const runs = [...chosen.values()].map(({job, colour}) => ({job, colour, metrics: metricsOf(job), name: job.name || job.what}));
    const charts = chartsOf(runs);
    showLastValues(runs, charts);
    return [chartGrid(width, (each) => charts.map(({title, lines}) => lineChart(title, lines, each)))];
  });
}

/** Return a training chart and a validation chart for each metric. */
function chartsOf(runs) {
  const names = new Set(runs.flatMap((run) => [...run.metrics.keys()]));
  return [...names].flatMap((name) => [[name, 1], [`validation ${name}`, 2]].map(([title, index]) => ({
    title,
    lines: runs.map((run) => ({run, name: run.name, kind: run.colour, points: column(run.metrics.get(name) ?? [], index), marked: index === 2}))
      .filter((line) => line.points.length),
  }))).filter((chart) => chart.lines.length);
}

/** Format a job's cost or earnings, with the same sign as in the job list. */
function money({role, cost_micro_cyx: cost, earned_micro_cyx: earned}) {
  const micro = role === "bought" ? cost && -cost : earned;
  return micro ? `${micro > 0 ? "+" : "−"}${cyx(Math.abs(micro))}` : "–";
}

function showLastValues(runs, charts) {
  const last = (chart, run) => chart.lines.find((line) => line.run === run)?.points.at(-1)[1];
  fill($("compare-rows"), ["Last values", ...charts.map((chart) => [chart.title, "number"]), ["CYX", "number"]], runs.map((run) => [
    box("span", `key ${run.colour}`, element("bdi", run.name, "", run.name), element("small", `${run.job.role} · ${short(run.job.job_id)}`, "dim")),
    ...charts.map((chart) => [last(chart, run) === undefined ? "–" : figure(last(chart, run)), "number"]),
    [money(run.job), "number"]]));
}
