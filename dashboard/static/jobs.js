// The list of jobs. Each row opens to its charts, metrics and events, and can be ticked for a comparison.

import {sparkline} from "./charts.js";
import {COMPARED_MAX, clearCompared, compare, isCompared, isFull, showComparison} from "./compare.js";
import {jobCharts} from "./curve.js";
import {$, box, call, cyx, duration, element, percent, prose, redraw, saver, short, sol, when} from "./parts.js";

export const TONES = {ready: "good", queued: "", downloading: "live", paused: "warn", stopped: "bad", "waiting for a juror": "warn", "worker offline": "bad",
  completed: "good", paid: "good", running: "live", failed: "bad", slashed: "bad", unsold: "warn", waiting: "warn", withdrawn: "warn", detached: "warn", interrupted: "warn"};
const EMPTY = {
  "": "No jobs yet. Jobs that you buy, work on or judge appear here.",
  bought: "You have bought no job yet. Start one with `cyxnode submit train JOB.py`.",
  worked: "Your nodes have not worked on a job yet.",
  judged: "Your nodes have not been paid for judging yet. Jurors are selected at random.",
};
let rows = new Map(), latest = null, role = "";

/** Render the job list. Existing rows are updated in place, so an expanded row stays expanded. */
export function showJobs(status = latest) {
  latest = status;
  const text = $("search").value.trim().toLowerCase(), before = rows;
  const matches = (job) => [job.name, job.what, job.job_id, stateOf(job), job.identity, job.verification?.verdict].join(" ").toLowerCase().includes(text);
  const several = status.identities.filter((identity) => identity.is_node).length > 1;
  rows = new Map();
  for (const job of status.jobs.filter((entry) => [entry.role, ""].includes(role) && matches(entry))) {
    const key = `${job.identity}/${job.role}/${job.role === "bought" ? `${job.started_at_ms}/${job.name}` : job.job_id}`;
    const unique = rows.has(key) ? `${key}/${job.job_id}` : key, row = before.get(unique) ?? newRow(unique);
    rows.set(unique, row);
    row.job = job;
    const [tick, details] = row.children;
    if (isCompared(unique)) compare(unique, job);
    Object.assign(tick, {checked: isCompared(unique), disabled: !isCompared(unique) && isFull(), hidden: !job.curve.length, ariaLabel: `Compare ${job.name || job.what}`});
    redraw(details.firstChild, [job, job.active && status.at_ms], () => summary(job, several));
    if (details.open) showDetails(row);
  }
  showComparison();
  const comparable = status.jobs.filter((job) => job.curve.length).length > 1;
  $("compare-hint").textContent = !$("compare").hidden ? "Go to the comparison ↓" : comparable ? `Tick up to ${COMPARED_MAX} jobs to compare them` : "";
  const container = $("job-rows"), wanted = [...rows.values()];
  $("job-head").hidden = !wanted.length;
  if (!wanted.length) return container.replaceChildren(prose("p", text ? "None of the listed jobs matches." : EMPTY[role], "dim empty"));
  for (const child of [...container.children]) if (!wanted.includes(child)) child.remove();
  wanted.forEach((row, index) => { if (container.children[index] !== row) container.insertBefore(row, container.children[index] ?? null); });
}

function newRow(key) {
  const tick = Object.assign(element("input"), {type: "checkbox"});
  const details = box("details", "", box("summary", ""), box("div", "", box("div", "split"), box("div", "actions"))), row = box("div", "job", tick, details);
  details.addEventListener("toggle", () => details.open && showDetails(row));
  tick.addEventListener("change", () => {
    compare(key, tick.checked && row.job);
    showJobs();
  });
  return row;
}

/** Return a job's activity, unless its status says more, as "verifying" does for a running job. */
const stateOf = (job) => !job.activity || (job.activity.state === "running" && job.status !== "detached") ? job.status : job.activity.state;

function summary(job, several) {
  const state = stateOf(job), progress = job.activity?.progress ?? job.progress;
  const status = state + (state === "running" && progress ? ` ${percent(progress)}` : "");
  const about = [job.role, several && job.role !== "bought" && `by ${job.identity}`].filter(Boolean).join(" ");
  const end = job.ended_at_ms ?? (job.active ? latest.at_ms : job.started_at_ms);
  return [
    box("span", "what", element("span", job.name || job.what), element("small", [about, job.name && job.what, short(job.job_id)].filter(Boolean).join(" · "))),
    box("span", "", element("span", status, `pill ${TONES[state] ?? (job.active ? "live" : "")}`, job.activity?.detail || job.reason),
      job.verification?.verdict === "not verified" && element("small", "not verified", "verdict", job.verification.detail)),
    box("span", "more", sparkline(trend(job.curve))),
    element("span", when(job.started_at_ms), "dim more"),
    element("span", end > job.started_at_ms ? duration(end - job.started_at_ms) : "–", "dim number more"),
    amount(job)];
}

/** Show the loss trend. The validation loss is preferred if it has enough points, because batch losses are noisy. */
function trend(curve) {
  const validated = curve.filter((point) => point[2] !== null);
  return validated.length > 2 ? validated.map(([step, , loss]) => [step, loss]) : curve;
}

function amount(job) {
  const earned = job.earned_micro_cyx, cost = job.cost_micro_cyx;
  if (job.role !== "bought") {
    if (earned === null) return element("span", job.active && job.price_micro_cyx ? `price ${cyx(job.price_micro_cyx)}` : "–", "dim number");
    return element("span", `${earned > 0 ? "+" : earned ? "−" : ""}${cyx(Math.abs(earned))}`, `number ${earned > 0 ? "good" : earned ? "bad" : "dim"}`);
  }
  if (cost === 0 && job.locked_micro_cyx) return element("span", `${cyx(job.locked_micro_cyx)} locked`, "dim number");
  return element("span", cost === null ? "unknown" : `${cost ? "−" : ""}${cyx(cost)}`, cost ? "number" : "dim number");
}

function showDetails(row) {
  const job = row.job, [container, actions] = row.lastChild.lastChild.children, width = chartWidth(container);
  const facts = [
    ["Now", job.activity?.detail && `${job.activity.state}, ${job.activity.detail}`], ["Next", job.activity?.next_command],
    ["Job id", job.job_id], [job.role === "bought" ? "Worker" : "Buyer", job.peer], ["Started", when(job.started_at_ms)],
    ["Verification", job.verification && `${job.verification.verdict}: ${job.verification.detail}`],
    ...(job.verification?.failed_claims ?? []).map((claim) => ["Failed claim", `no. ${claim.number} of ${short(claim.job_id)}, by ${short(claim.worker)}`]),
    ["Price", job.price_micro_cyx && `${cyx(job.price_micro_cyx)} CYX`], ["Locked", job.locked_micro_cyx && `${cyx(job.locked_micro_cyx)} CYX`],
    ["Paid", job.paid_units !== null && `${job.paid_units} of ${job.units} units`], ["Lost", job.lost_micro_cyx && `${cyx(job.lost_micro_cyx)} CYX`],
    ["Open claim", job.claim && `no. ${job.claim.number}: ${job.claim.units} units, ${job.claim.jurors} jurors`], ["Deposit", job.claim && `${cyx(job.claim.deposit_micro_cyx)} CYX`],
    ...Object.entries(job.metrics).map(([name, value]) => [name, String(Number.isInteger(value) ? value : Number(value.toPrecision(4)))]),
  ].filter(([, value]) => value);
  redraw(container, [job, width], () => [
    box("div", "", job.reason && prose("p", job.reason, "finding"), jobCharts(job, width),
      box("ol", "events", ...job.events.map(([at, text]) => box("li", "", element("time", when(at)), element("span", text)))),
      job.role === "bought" && prose("p", `More: \`cyxnode job explain ${job.job_id.slice(0, 10)}\``, "dim")),
    box("dl", "pairs", ...facts.flatMap(([name, value]) => [element("dt", name), element("dd", value)]))]);
  if (job.role === "bought" && job.identity === latest.gateway) redraw(actions, [job.job_id, job.active], () => gatewayActions(job, actions));
}

/** Charts are drawn at the size at which they are shown, so that their text has the size of other text. */
export const chartWidth = (split) => Math.round(Math.max(280, innerWidth > 900 ? 0.57 * split.clientWidth : split.clientWidth));

/** Build the actions that only a gateway offers: cancelling a job, and downloading its result and receipt. */
function gatewayActions(job, container) {
  const path = `v1/jobs/${job.job_id}`, failed = (error) => container.append(element("p", error.message, "bad"));
  if (!job.active) call(path).then((reply) => reply.json()).then((whole) => container.replaceChildren(...result(whole, path).filter(Boolean)), failed);
  if (!job.active || job.kind === "converse") return [];
  const cancel = element("button", "Cancel, and pay for the work done", "quiet");
  cancel.addEventListener("click", () => call(path, {method: "DELETE"}).catch(failed));
  return [cancel];
}

function result(job, path) {
  const parts = [["prices", "prices"], ["jurors' fees", "juror_fees"], ["lost bonds", "bonds_lost"], ["returned", "returned"]]
    .filter(([, name]) => job.money[`${name}_micro_cyx`]).map(([text, name]) => `${text} ${cyx(job.money[`${name}_micro_cyx`])} CYX`);
  if (job.money.lamports) parts.push(`transaction fees ${sol(job.money.lamports)} SOL`);
  return [
    parts.length && element("p", `Cost: ${parts.join(", ")}`),
    job.verified_by.length && element("p", `${job.verification.verdict === "not verified" ? "Only partly verified," : "Verified"} by ${job.verified_by.map(short).join(", ")}`),
    ...(Array.isArray(job.result) ? job.result.map((answer) => element("pre", answer.text.trimStart())) : []),
    job.receipt_id && saver("Save the receipt", `${path}/receipt`, `${job.job_id}.receipt.json`),
    job.receipt_id && job.kind === "train" && saver("Save the weights", `${path}/result`, `${job.job_id}.safetensors`)];
}

$("compare-clear").addEventListener("click", () => {
  clearCompared();
  showJobs();
});
$("search").addEventListener("input", () => showJobs());
for (const button of $("roles").children) button.addEventListener("click", () => {
  role = button.dataset.role;
  for (const other of $("roles").children) other.setAttribute("aria-pressed", other === button);
  showJobs();
});
