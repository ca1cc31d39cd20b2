// Draws the report of one run, with the helpers of report.html.
const D = R.details, plan = D.plan;

// ---- header
const LENGTH = R.virtual_seconds, VIRTUAL = "virtual ";
page.append(h("h1", {}, `Simulated market, seed ${R.seed}`),
  h("p", { class: "soft" }, `${D.nodes.length} nodes and ${R.jobs} jobs over ${short(LENGTH / 60)} ${VIRTUAL}minutes, faults “${plan.faults}”` + `; trace ${R.trace_hash.slice(0, 16)}`),
  h("p", {}, h("code", {}, R.command)));
page.append(h("div", { class: "tiles" },
  tile(R.jobs, "jobs"), tile(R.sold, "sold"), tile(R.paid, "paid"), tile(R.refunded, "refunded"),
  tile(figure(R.price_cyx.mean), "CYX, mean price"), tile(figure(R.wait_s.p95) + " s", "wait, 95th percentile"), tile(percent(R.utilisation), "utilisation"),
  tile(seconds(R.time_to_award_ms.p50), "to award, median"), tile(seconds(R.time_to_paid_ms.p50), "to payment, median"),
  tile(Object.values(R.cheaters).reduce((a, b) => a + b, 0), "nodes cheat"),
  tile(R.invariants_violated.length, "invariants violated", R.invariants_violated.length > 0),
  tile(short(R.cpu_seconds) + " s", "of CPU time")));
const grid = h("div", { class: "grid" });
page.append(grid);
if (R.invariants_violated.length) {
  grid.append(problems("Violated invariants", "in the order in which they were violated",
    R.invariants_violated.map(v => `${v.number}${v.at_s === null ? "" : ` at ${v.at_s.toFixed(3)} s`}: ${v.text}`)));
}

// ---- market
grid.append(...ruleFailures(R.rule_failures), ...slowRule(R.rule_slow_calls));
const sold = D.job_rows.filter(j => j.sold);
grid.append(card("Prices", `of each job's first contract, without the jurors' fees; all contracts: mean ${figure(R.price_cyx.mean)} CYX, or ${figure(R.price_cyx_per_tflop.mean)} CYX per TFLOP`,
  histogram(sold.map(j => j.price_cyx_per_tflop), "CYX per TFLOP", "jobs", "var(--green)")));
grid.append(card("Waiting time", "share of sold jobs, by the time from their arrival to their start; dots are medians",
  legend([["whole wait", "var(--blue)"], ["of that, behind the buyer's earlier jobs", "var(--grey)"]]),
  ecdf([{ values: sold.map(j => j.buyer_queue_s), color: "var(--grey)" }, { values: sold.map(j => j.wait_s), color: "var(--blue)" }], `${VIRTUAL}seconds`)));
const providerRow = (name, note, p) => [name, note, figure(p.earnings_cyx), figure(p.profit_cyx), figure(p.jobs_won), percent(p.utilisation)];
const groups = Object.entries(R.provider_groups).filter(([name, group]) => group.providers && (plan.price_rule || name === "all"));
grid.append(wide(card("Providers", "the means of each group, then each provider; profit is earnings after the cost of machine time",
  dataTable(["provider", "", "earnings, CYX", "profit, CYX", "jobs", "utilisation"], [
    ...groups.map(([name, group]) => providerRow(name.replace("_", " "), `mean of ${group.providers}`, group)),
    ...[...R.providers].sort((a, b) => b.earnings_cyx - a.earnings_cyx).map(p => providerRow(p.provider, [p.follows_rule && "rule", p.strategy].filter(Boolean).join(", "), p))], 2))));

// ---- plots
const jobs = D.jobs, sec = f => jobs.map(j => j[f]).filter(v => v !== null).map(v => v / 1000);
const paidSec = jobs.filter(j => j.paid && j.paid_ms !== null).map(j => j.paid_ms / 1000);
grid.append(card("Time to award, claim and payment", `share of jobs that reached each stage, by ${VIRTUAL}time since submission; dots are medians`,
  legend([["awarded", "var(--blue)"], ["claimed", "var(--orange)"], ["paid", "var(--green)"]]),
  ecdf([{ values: sec("award_ms"), color: "var(--blue)" }, { values: sec("claim_ms"), color: "var(--orange)" }, { values: paidSec, color: "var(--green)" }], `${VIRTUAL}seconds since submission`)));
const colors = { settled: "var(--green)", unsold: "var(--gold)", expired: "var(--red)", failed: "var(--red)", cancelled: "var(--grey)", refused: "var(--grey)", unfinished: "var(--red)" };
const phases = Object.entries(R.phases);
grid.append(card("How jobs ended", `${short(R.worked_s)} s of work, ${short(R.judged_s)} s of verification, ${R.refunded} of ${R.jobs} jobs refunded`,
  phases.length ? bars(phases.map(([p, n]) => [p, [[n, colors[p] || "var(--grey)", p]]]), "jobs") : null));
const profits = Object.entries(R.profits).sort((a, b) => b[1] - a[1]);
grid.append(card("Profit", "micro-CYX per node, by kind, after the cost of machine time",
  h("table", {}, h("tbody", {}, ...profits.map(([kind, amount]) => h("tr", {}, h("td", {}, kind), h("td", { class: "n" }, amount.toLocaleString("en"))))))));
const topics = Object.entries(R.topics || {}).sort((a, b) => b[1] - a[1]);
grid.append(card("Messages by topic", `${short(R.messages)} messages and ${short(R.bytes / 1e6)} MB reached nodes` + (R.jobs ? `: ${short(R.messages / R.jobs)} messages and ${short(R.bytes / R.jobs / 1e6)} MB a job, presence included` : ""),
  topics.length ? bars(topics.map(([k, n]) => [k, [[n, "var(--blue)", k]]]), "messages sent, to anyone") : h("p", { class: "soft" }, "No messages were sent.")));
grid.append(card("Messages per node", `received over the whole run; p50 ${short(R.messages_per_node.p50)}, p99 ${short(R.messages_per_node.p99)}`, histogram(D.nodes.map(n => n.messages), "messages received by a node", "nodes", "var(--blue)")));
grid.append(card("Bytes per node", `received over the whole run; p50 ${short(R.bytes_per_node.p50 / 1000)} kB, p99 ${short(R.bytes_per_node.p99 / 1000)} kB`, histogram(D.nodes.map(n => n.volume / 1000), "kB received by a node", "nodes", "var(--blue)")));
const load = [...D.nodes].sort((a, b) => b.worked_s - a.worked_s);
grid.append(card("Load over nodes", `seconds that each node worked, the busiest first; ${D.nodes.filter(n => !n.worked_s).length} nodes did not`, columns(load.map(n => n.worked_s), load.map(n => n.name), "nodes, by time", "seconds of work", "var(--orange)")));
const earned = D.nodes.map(n => Math.max(0, n.earned_micro_cyx) / 1e6).sort((a, b) => a - b), total = earned.reduce((a, b) => a + b, 0);
const lorenz = plot({ ticks: [0, .25, .5, .75, 1], label: "share of nodes, the poorest first", format: v => v * 100 + " %" }, { ticks: [0, .25, .5, .75, 1], label: "share of earnings", format: v => v * 100 + " %" });
lorenz.svg.append(s("line", { x1: lorenz.X(0), y1: lorenz.Y(0), x2: lorenz.X(1), y2: lorenz.Y(1), stroke: "var(--grey)", "stroke-dasharray": "3 4" }));
let run = 0, path = `M ${lorenz.X(0)} ${lorenz.Y(0)}`;
earned.forEach((e, i) => { run += e; path += ` L ${lorenz.X((i + 1) / earned.length)} ${lorenz.Y(total ? run / total : 0)}`; });
lorenz.svg.append(s("path", { d: path, fill: "none", stroke: "var(--purple)", "stroke-width": 1.8 }));
grid.append(card("Earnings", `Gini ${R.gini.toFixed(2)}; ${short(total)} CYX earned by workers and jurors; dashed: all earn the same`, lorenz.svg));

// ---- timeline
const STAGES = [["submitted", "awarded", "sale", "var(--blue)"], ["awarded", "started", "download and trial", "var(--gold)"],
  ["started", "claimed", "work", "var(--orange)"], ["claimed", "signed", "verification", "var(--purple)"], ["signed", "paid", "pay", "var(--green)"]];
const ENDS = new Set(["completed", "unsold", "failed", "cancelled"]);
function segments(job) {
  const marks = STAGES.map(([a, , name, color]) => ({ at: job.stages[a], name, color })).filter(m => m.at !== undefined);
  const last = Math.max(...Object.values(job.stages), job.at_s);
  return marks.map((m, i) => ({ ...m, to: i + 1 < marks.length ? marks[i + 1].at : last })).filter(m => m.to >= m.at);
}
const end = LENGTH, GW = 1120, GL = 64, GR = 14;
const shown = jobs.filter(j => Object.keys(j.stages).length).sort((a, b) => a.at_s - b.at_s).slice(0, 400);
const rowH = Math.max(5, Math.min(16, 520 / Math.max(1, shown.length))), GH = shown.length * rowH + 40;
const GX = t => GL + (GW - GL - GR) * t / end;
const gantt = s("svg", { viewBox: `0 0 ${GW} ${GH}`, role: "img", style: "cursor:crosshair" });
for (const t of ticks(end, 10).filter(t => t <= end)) {
  gantt.append(s("line", { x1: GX(t), x2: GX(t), y1: 0, y2: GH - 34, stroke: "var(--line)" }));
  gantt.append(s("text", { x: GX(t), y: GH - 19, "text-anchor": "middle" }, short(t)));
}
gantt.append(s("text", { x: (GL + GW) / 2, y: GH - 3, "text-anchor": "middle" }, `${VIRTUAL}seconds`));
for (let i = 0; i < D.events.length; i++) {
  const [at, kind, detail] = D.events[i];
  if (kind !== "split") continue;
  const heal = D.events.find((e, j) => j > i && e[1] === "heal" && e[2] === detail);
  gantt.append(tip(s("rect", { x: GX(at), width: Math.max(1, GX(heal ? heal[0] : end) - GX(at)), y: 0, height: GH - 34, fill: "var(--red)", opacity: .12 }), "split: " + detail));
}
shown.forEach((job, i) => {
  const y = i * rowH;
  if (rowH >= 10) gantt.append(s("text", { x: GL - 8, y: y + rowH - 3, "text-anchor": "end" }, "job " + job.number));
  for (const m of segments(job)) gantt.append(tip(s("rect", { x: GX(m.at), width: Math.max(.8, GX(m.to) - GX(m.at)), y: y + 1, height: rowH - 2, fill: m.color }), `job ${job.number}: ${m.name}, ${short(m.to - m.at)} s`));
  const last = Math.max(...Object.values(job.stages));
  if (!job.paid) gantt.append(tip(s("text", { x: GX(last) + 4, y: y + rowH - 2.5, style: "fill:var(--red)" }, job.phase || "unfinished"), job.reason || ""));
});
for (const v of R.invariants_violated) if (v.at_s !== null) gantt.append(tip(s("path", { d: `M ${GX(v.at_s)} ${GH - 36} l -5 8 h 10 z`, fill: "var(--red)" }), `invariant ${v.number}: ${v.text}`));
const cursor = gantt.appendChild(s("line", { y1: 0, y2: GH - 34, stroke: "var(--ink)", "stroke-width": 1.2 }));

const regions = [...new Set(D.nodes.map(n => n.region))].sort(), dots = {}, boxes = {};
const map = h("div", { class: "regions" + (D.nodes.length > 160 ? " many" : "") });
for (const region of regions) {
  const own = D.nodes.filter(n => n.region === region), holder = h("div", { class: "dots" }), live = h("b", { style: "font-weight:500" });
  for (const n of own) holder.append(dots[n.name] = h("i", { title: `${n.name} ${n.short}${n.cheat ? ", " + n.cheat : ""}` }));
  map.append(boxes[region] = h("div", { class: "region" }, h("span", {}, region, live), holder));
  boxes[region].live = live; boxes[region].own = own;
}
const byShort = Object.fromEntries(D.nodes.map(n => [n.short, n.name]));
const slider = h("input", { type: "range", min: 0, max: end, step: Math.max(.05, end / 4000), value: 0, "aria-label": `${VIRTUAL}time` });
const clock = h("output"), said = h("p", { class: "note", style: "min-height:1.5em" }), play = h("button", { type: "button" }, "Play");
function show(t) {
  const up = new Set(), apart = new Map(), committee = {}, worker = {};
  const stage = {};
  let lastWord = "";
  for (const [at, kind, detail] of D.events) {
    if (at > t) break;
    if (kind === "up") up.add(detail);
    else if (kind === "down") up.delete(detail);
    else if (kind === "split") apart.set(detail, true);
    else if (kind === "heal") apart.clear();
    else if (kind === "job") {
      const [number, name, ...rest] = detail.split(" ");
      if (name === "seated") committee[number] = rest.join(" ").split(", ");
      if (name === "awarded") worker[number] = rest[0];
      stage[number] = name;
      if (ENDS.has(name)) { delete committee[number]; delete worker[number]; }
      if (name === "trouble") { lastWord = `${at.toFixed(1)} s: job ${detail}`; }
    }
    if (kind === "down" || kind === "pause" || kind === "split" || kind === "heal" || kind === "violation") lastWord = `${at.toFixed(1)} s: ${kind} ${detail}`;
    else if (kind === "job" && !detail.includes(" declined ")) lastWord = `${at.toFixed(1)} s: job ${detail}`;
  }
  const members = new Set(Object.values(committee).flat().map(x => byShort[x])), workers = new Set(Object.values(worker).map(x => byShort[x]));
  const away = new Set([...apart.keys()].flatMap(x => x.split(" ")));
  for (const n of D.nodes) dots[n.name].className = (!up.has(n.name) ? "down" : workers.has(n.name) ? "worker" : members.has(n.name) ? "member" : "") + (n.cheat ? " cheat" : "");
  for (const region of regions) {
    boxes[region].classList.toggle("split", away.has(region));
    boxes[region].live.textContent = `${boxes[region].own.filter(n => up.has(n.name)).length} of ${boxes[region].own.length} up` + (away.has(region) ? ", cut off" : "");
  }
  clock.textContent = t.toFixed(1) + " s"; said.textContent = lastWord;
  cursor.setAttribute("x1", GX(t)); cursor.setAttribute("x2", GX(t));
}
const set = t => { slider.value = t; show(Number(slider.value)); };
slider.addEventListener("input", () => show(Number(slider.value)));
gantt.addEventListener("click", e => {
  const box = gantt.getBoundingClientRect();
  set(((e.clientX - box.left) / box.width * GW - GL) / (GW - GL - GR) * end);
});
let timer = null;
play.addEventListener("click", () => {
  if (timer) { clearInterval(timer); timer = null; play.textContent = "Play"; return; }
  if (Number(slider.value) >= end) set(0);
  play.textContent = "Pause";
  timer = setInterval(() => {
    set(Number(slider.value) + end / 600);
    if (Number(slider.value) >= end) play.click();
  }, 50);
});
const line = card("Timeline", `nodes by region at a ${VIRTUAL}time, and the stages of every job; drag the slider, or click into the chart`,
  h("div", { class: "controls" }, play, slider, clock), said,
  legend([["idle", "var(--grey)", "dot"], ["worker", "var(--orange)", "dot"], ["juror", "var(--purple)", "dot"], ["down", "var(--grey)", "ring"], ["square: cheats", "var(--grey)"]]), map,
  shown.length ? legend(STAGES.map(([, , name, color]) => [name, color])) : null, shown.length ? gantt : null,
  D.events_left_out ? h("p", { class: "note" }, `${D.events_left_out} events are left out`) : null);
line.classList.add("wide");
grid.append(line);
set(jobs.length ? Math.min(end, (jobs.find(j => j.stages.awarded) || jobs[0]).stages.awarded || jobs[0].at_s) : 0);

// ---- jobs
const table = card("Jobs", `in the order of their numbers; times are ${VIRTUAL}seconds since submission`,
  h("div", { class: "scroll" }, h("table", {}, h("thead", {}, h("tr", {}, ...["job", "requester", "submitted at", "awarded", "claimed", "paid", "CYX"].map((x, i) => h("th", { class: i > 1 ? "n" : "" }, x)), h("th", {}, "end"))),
    h("tbody", {}, ...jobs.slice(0, 1000).map(j => h("tr", {}, h("td", {}, `${j.number} ${j.id}`), h("td", {}, j.requester), num(j.at_s.toFixed(1)), num(seconds(j.award_ms)), num(seconds(j.claim_ms)), num(seconds(j.paid_ms)),
      num(j.price_micro_cyx ? (j.price_micro_cyx / 1e6).toFixed(3) : "–"), h("td", {}, (j.phase || "unfinished") + (j.reason ? ": " + j.reason : ""))))))));
table.classList.add("wide");
grid.append(table);
