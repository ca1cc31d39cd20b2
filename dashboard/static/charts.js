// Charts as SVG: axes, sparklines, and earnings by day.

import {box, cyx, element, figure, money} from "./parts.js";

export const SOURCES = [["work", "Work"], ["inference", "Inference"], ["judging", "Judging"]];

export function shape(tag, attributes, ...children) {
  const created = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) created.setAttribute(name, value);
  created.append(...children);
  return created;
}

export const label = (x, y, text, anchor = "start") => shape("text", {x, y, "text-anchor": anchor}, text);
export const legend = (...items) => box("p", "legend", ...items.filter(Boolean).map(([kind, text]) => element("span", text, kind)));

/** Return about four round tick values that cover a range. */
function ticks(low, high) {
  if (high - low <= Math.abs(high) / 1000) [low, high] = [low - Math.abs(low) / 10, high + Math.abs(high) / 10];  // widen the range of a flat series
  const rough = (high - low || 1) / 4, power = 10 ** Math.floor(Math.log10(rough));
  const step = power * [1, 2, 5, 10].find((factor) => factor * power >= rough);
  const first = Math.floor(low / step), last = Math.max(first + 1, Math.ceil(high / step));
  return Array.from({length: last - first + 1}, (_, index) => (first + index) * step);
}

/** Return an empty chart with its grid, and a function that maps a value to its y coordinate. */
export function frame(width, height, low, high, description) {
  const marks = ticks(low, high), left = 52, right = width - 6, bottom = height - 22;
  const y = (value) => bottom - (bottom - 8) * (value - marks[0]) / (marks.at(-1) - marks[0]);
  const largest = Math.max(...marks.map(Math.abs)), text = largest < 1e-3 || largest >= 1e6 ? figure : money;  // all labels of an axis use the same notation
  const svg = shape("svg", {viewBox: `0 0 ${width} ${height}`, role: "img", "aria-label": description, class: "chart"});
  for (const mark of marks) svg.append(shape("path", {class: "grid", d: `M${left} ${y(mark)}H${right}`}), label(left - 8, y(mark) + 4, text(mark), "end"));
  return {svg, y, left, right, bottom};
}

/** Draw [x, y] points as a line without axes. `range` fixes the lowest and highest y. */
export function sparkline(points, range) {
  const svg = shape("svg", {viewBox: "0 0 100 24", preserveAspectRatio: "none", class: "spark", "aria-hidden": "true"});
  if (points.length < 2) return svg;
  const ys = points.map(([, y]) => y), [low, high] = range ?? [Math.min(...ys), Math.max(...ys)];
  const [first, last] = [points[0][0], points.at(-1)[0]];
  const line = points.map(([x, y]) => `${100 * (x - first) / (last - first || 1)},${23 - 22 * (y - low) / (high - low || 1)}`).join(" ");
  svg.append(shape("polygon", {class: "area", points: `0,24 ${line} 100,24`}), shape("polyline", {class: "line", points: line}));
  return svg;
}

/** Draw the earnings in CYX as one stacked bar per day. */
export function earningsChart(days, width) {
  const most = Math.max(...days.map((day) => day.amounts.earned_micro_cyx));
  const {svg, y, left, right, bottom} = frame(width, 220, 0, most / 1e6 || 1, `CYX earned on each of the last ${days.length} days`);
  const step = (right - left) / days.length, every = Math.ceil(70 / step);
  days.forEach(({day, amounts}, index) => {
    const x = left + index * step, name = new Date(`${day}T12:00`).toLocaleDateString(undefined, {month: "short", day: "numeric"});
    const lines = SOURCES.map(([kind, text]) => `${text} ${cyx(amounts[`${kind}_micro_cyx`])}`);
    const bar = shape("g", {}, shape("title", {}, [`${name}: ${cyx(amounts.earned_micro_cyx)} CYX`, ...lines].join("\n")),
      shape("rect", {class: "day", x, y: 0, width: step, height: bottom}));
    let sum = 0;
    for (const [kind] of SOURCES) {
      const base = y(sum);
      sum += amounts[`${kind}_micro_cyx`] / 1e6;
      bar.append(shape("rect", {class: kind, x: x + 0.15 * step, y: y(sum), width: 0.7 * step, height: base - y(sum)}));
    }
    const age = days.length - 1 - index;
    svg.append(bar, age % every ? "" : age ? label(x + step / 2, bottom + 16, name, "middle") : label(right, bottom + 16, "Today", "end"));
  });
  if (!most) svg.append(label((left + right) / 2, bottom / 2, `Nothing earned in the last ${days.length} days`, "middle"));
  return box("div", "", svg, legend(...SOURCES));
}
