// Draws the curves of a study, with the helpers of report.html. The first option is the x axis; the second has one
// curve per value.
const COLORS = ["blue", "orange", "green", "purple", "gold", "red", "grey"].map(name => `var(--${name})`);
const labelsOf = axis => [...new Set(R.points.map(p => p.labels[axis]))];
const xLabels = labelsOf(0), curveLabels = labelsOf(1);
const isNumeric = xLabels.length > 1 && R.points.every(p => typeof p.values[0] === "number");
const position = p => isNumeric ? p.values[0] : xLabels.indexOf(p.labels[0]);

// Round ticks that include 0.
function signedTicks(low, high) {
  const step = ticks(Math.max(high, 0) - Math.min(low, 0), 4)[1];
  const first = Math.floor(Math.min(low, 0) / step), last = Math.max(first + 1, Math.ceil(Math.max(high, 0) / step));
  return Array.from({ length: last - first + 1 }, (_, i) => Number(((first + i) * step).toPrecision(12)));
}
// lines: [metric, name]. The second line of a curve is dashed and has hollow dots.
function curveCard(title, note, unit, lines, format = figure) {
  const series = curveLabels.flatMap((label, curve) => lines.map(([metric, name], line) => ({
    name: [label === undefined ? "" : `${R.options[1]} ${label}`, name].filter(Boolean).join(", "),
    color: COLORS[(curveLabels.length > 1 ? curve : line) % COLORS.length], isDashed: line > 0,
    points: R.points.filter(p => p.labels[1] === label && p.metrics[metric].mean !== null)
      .map(p => ({ x: position(p), ...p.metrics[metric] })).sort((a, b) => a.x - b.x),
  }))).filter(one => one.points.length);
  if (!series.length) return card(title, note, h("p", { class: "soft" }, "No run has this figure."));
  const ends = series.flatMap(one => one.points.flatMap(p => [p.low ?? p.mean, p.high ?? p.mean]));
  const xs = R.points.map(position), left = Math.min(...xs), right = Math.max(...xs), pad = isNumeric ? (right - left) * .06 : .5;
  const { svg, X, Y } = plot({ ticks: [left - pad, right + pad], bare: true, label: R.options[0] ?? "" },
    { ticks: signedTicks(Math.min(...ends), Math.max(...ends)), label: unit, format });
  svg.append(s("line", { x1: L, x2: W - RM, y1: Y(0), y2: Y(0), stroke: "var(--grey)" }));
  for (const [x, label] of new Map(R.points.map(p => [position(p), p.labels[0] ?? ""]))) {
    svg.append(tip(s("text", { x: X(x), y: H - B + 17, "text-anchor": "middle" }, label.length > 22 ? "…" + label.slice(-21) : label), label));
  }
  series.forEach(({ color, isDashed, points }, i) => {
    const at = p => X(p.x) + 5 * (i - (series.length - 1) / 2);  // apart, so that the intervals do not hide one another
    svg.append(s("polyline", { points: points.map(p => `${at(p)},${Y(p.mean)}`).join(" "), fill: "none", stroke: color, "stroke-width": 1.8, "stroke-dasharray": isDashed ? "5 4" : "none" }));
    for (const p of points) {
      if (p.low !== null) svg.append(s("path", { d: `M ${at(p) - 3} ${Y(p.low)} h 6 m -3 0 V ${Y(p.high)} m -3 0 h 6`, fill: "none", stroke: color }));
      svg.append(tip(s("circle", { cx: at(p), cy: Y(p.mean), r: 3.5, fill: isDashed ? "var(--card)" : color, stroke: color, "stroke-width": 1.5 }),
        `${format(p.mean)}${p.low === null ? "" : ` (${format(p.low)} to ${format(p.high)})`}; seeds: ${p.seeds}`));
    }
  });
  return card(title, note, legend(series.filter(one => one.name).map(one => [one.name, one.color, one.isDashed ? "ring" : "dot"])), svg);
}

const grid = h("div", { class: "grid", style: "margin-top:20px" });
page.append(h("h1", {}, "Simulated market" + (R.options.length ? `, by ${R.options.join(" and ")}` : "")),
  h("p", { class: "soft" }, (R.runs.length < R.planned_runs ? `Interrupted after ${R.runs.length} of ` : "") + `${R.planned_runs} runs. Dots are means over seeds. Bars are 95 % confidence intervals, which need two seeds. The first run:`),
  h("p", {}, h("code", {}, R.runs[0].command)), grid);
if (R.violations.length) grid.append(problems("Violated invariants", "each with the command of its run", R.violations.map(v => `${v.number}: ${v.text} (${v.command})`)));
grid.append(...ruleFailures(R.rule_failures), ...slowRule(R.rule_slow_calls),
  curveCard("Price", "mean work price of the contracts, without the jurors' fees", "CYX per TFLOP", [["price_cyx_per_tflop"]]),
  curveCard("Waiting time", "from a sold job's arrival to its start, including the time behind its buyer's earlier jobs", "virtual seconds", [["wait_p95_s", "95th percentile"], ["wait_s", "mean"]]),
  curveCard("Jobs sold", "jobs for which a contract started", "share of jobs", [["sold_share"]], percent),
  curveCard("Utilisation", "time that the providers spent on jobs", "share of time", [["utilisation"]], percent),
  curveCard("Profit per provider", "earnings after the cost of machine time", "CYX", R.has_rule ? [["with_rule_profit_cyx", "with the rule"], ["without_rule_profit_cyx", "without"]] : [["profit_cyx"]]));
if (R.has_rule) grid.append(curveCard("Gain from the rule", "profit per provider with the rule, minus that without it in the same run", "CYX", [["rule_gain_cyx"]]));
const keys = [...new Set([...R.options.map(name => name.replaceAll("-", "_")), "seed", "jobs", "sold", "price_cyx", "price_cyx_per_tflop", "wait_s", "buyer_queue_s", "utilisation", "profit_cyx", "violations"])];
grid.append(wide(card("Runs", "the first 1,000; --table writes all rows and columns",
  dataTable(keys, R.runs.slice(0, 1000).map(run => keys.map(key => typeof run[key] === "number" && !Number.isInteger(run[key]) ? figure(run[key]) : run[key] ?? "–")), R.options.length))));
