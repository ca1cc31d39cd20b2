// Charts of a job's metrics over its steps: for one job, and for several on the same axes.

import {frame, label, legend, shape} from "./charts.js";
import {box, element, figure} from "./parts.js";

const MARKED_POINTS_MAX = 40;

/** Return a job's metrics, loss first: name -> [step, value on the batch, value on the validation set]. */
export function metricsOf(job) {
  const scaled = (micro) => micro === null ? null : micro / 1e6;
  const loss = job.curve.map(([step, batch, validation]) => [step, scaled(batch), scaled(validation)]);
  return new Map([["loss", loss], ...Object.entries(job.charts)].filter(([, points]) => points.length));
}

/** Return the [step, value] points of column 1 (training) or 2 (validation). */
export const column = (points, index) => points.filter((point) => point[index] !== null).map((point) => [point[0], point[index]]);

/** Draw a line chart. Each of `lines` is {name, kind, points, marked}, where `kind` is the CSS class of its colour. */
export function lineChart(title, lines, width) {
  const all = lines.flatMap((line) => line.points), steps = all.map(([step]) => step), values = all.map(([, value]) => value);
  const [first, last] = [Math.min(...steps), Math.max(...steps)];
  const description = `${title}: ${lines.map(({name, points}) => `${name} from ${figure(points[0][1])} to ${figure(points.at(-1)[1])}`).join("; ")}`;
  const {svg, y, left, right, bottom} = frame(width, 170, Math.min(...values), Math.max(...values), description);
  const x = (step) => left + (right - left) * (step - first) / (last - first || 1);
  for (const {name, kind, points, marked} of lines) {
    svg.append(shape("polyline", {class: `line ${kind}`, points: points.map(([step, value]) => `${x(step)},${y(value)}`).join(" ")}, shape("title", {}, name)));
    if (points.length > (marked ? MARKED_POINTS_MAX : 1)) continue;
    svg.append(...points.map(([step, value]) => shape("circle", {class: kind, r: 2.5, cx: x(step), cy: y(value)}, shape("title", {}, `${name}, step ${step}: ${figure(value)}`))));
  }
  svg.append(label(left, bottom + 16, `step ${first.toLocaleString()}`), last > first ? label(right, bottom + 16, last.toLocaleString(), "end") : "");
  return box("figure", "", element("figcaption", title), svg);
}

/** Lay out charts in a grid. `draw` receives the width at which each chart will be displayed. */
export function chartGrid(width, draw) {
  const columns = Math.max(1, Math.floor(width / 300)), grid = box("div", "charts", ...draw(Math.floor((width - 16 * (columns - 1)) / columns)));
  grid.style.setProperty("--columns", columns);
  return grid;
}

export function jobCharts(job, width) {
  const metrics = [...metricsOf(job)];
  if (!metrics.length) return null;
  const lines = (points) => [
    {name: "training", kind: "work", points: column(points, 1)},
    {name: "validation", kind: "judging", points: column(points, 2), marked: true}].filter((line) => line.points.length);
  const validated = metrics.some(([, points]) => column(points, 2).length);
  const charts = (each) => metrics.map(([name, points]) => lineChart(name, lines(points), each));
  return box("div", "", metrics.length > 1 ? chartGrid(width, charts) : charts(width)[0], legend(["work", "Training"], validated && ["judging", "Validation"]));
}
