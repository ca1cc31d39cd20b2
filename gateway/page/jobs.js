// Jobs, and what opens under each: its course, its curve while it works, its answers, its receipt.

import {call, cyx, element, eventsOf, saver, short, when} from "./parts.js";
import {curve} from "./curve.js";

const SHOWN_MAX = 50;
const shown = new Map();

/** One <details> a job. Those that are there are only told what has changed, so what is open stays open. */
export function showJobs(place, jobs) {
  const latest = jobs.slice(0, SHOWN_MAX);
  for (const job of latest) {
    if (!shown.has(job.job_id)) shown.set(job.job_id, made(job));
    tell(shown.get(job.job_id), job);
  }
  const wanted = latest.length ? latest.map((job) => shown.get(job.job_id)) : [element("p", "There are none yet.", "dim")];
  if (wanted.some((one, index) => place.children[index] !== one)) place.replaceChildren(...wanted);
}

function made(job) {
  const row = document.createElement("details");
  row.append(document.createElement("summary"), document.createElement("div"));
  row.addEventListener("toggle", () => { if (row.open && !row.lastChild.hasChildNodes()) follow(row.lastChild, job.job_id); });
  return row;
}

function tell(row, job) {
  const share = job.progress?.progress_ppm;
  const status = job.status + (job.status === "running" && share ? ` ${Math.round(share / 1e4)} %` : "");
  row.firstChild.replaceChildren(
    element("span", job.what, "what"), element("span", status, job.status, job.reason),
    element("span", when(job.submitted_at_ms), "dim"), element("span", cost(job), "number"));
}

/** What it has cost over all of its contracts, and what is still locked in them. */
function cost(job) {
  const most = job.money.at_most_micro_cyx;
  const paid = job.cost_micro_cyx !== null ? `${cyx(job.cost_micro_cyx)} CYX`
    : job.notes.length ? "unreadable" : most === null ? "unknown" : `unknown, ≤ ${cyx(most)} CYX`;
  return job.locked_micro_cyx ? `${paid}, ${cyx(job.locked_micro_cyx)} locked` : paid;
}

/** The same in a sentence, with its parts. */
function account(job) {
  const money = job.money;
  const parts = [["prices", money.prices_micro_cyx], ["jurors' fees", money.juror_fees_micro_cyx],
    ["lost bonds", money.bonds_lost_micro_cyx], ["returned", money.returned_micro_cyx]]
    .filter(([, amount]) => amount).map(([name, amount]) => `${name} ${cyx(amount)}`);
  if (money.lamports) parts.push(`${(money.lamports / 1e9).toFixed(6)} SOL in fees`);
  const over = money.contracts.length > 1 ? ` over ${money.contracts.length} contracts` : "";
  return `Cost ${cost(job)}${over}${parts.length ? `: ${parts.join(", ")}` : ""}`;
}

/** Fill in what there is, and go on as news come. */
async function follow(place, id) {
  const course = element("ol", "", "course"), chart = document.createElement("div"), ends = document.createElement("div");
  place.append(element("p", `Contract ${id}`, "dim"), chart, course, ends);
  try {
    const cancel = element("button", "Cancel: what is done is paid", "quiet");
    cancel.addEventListener("click", () => call(`v1/jobs/${id}`, {method: "DELETE"}).catch((error) => cancel.after(element("p", error.message, "bad"))));
    const job = await (await call(`v1/jobs/${id}`)).json();
    if (job.kind !== "converse" && ["pending", "running"].includes(job.status)) ends.append(cancel);
    const measured = [];
    for await (const [name, told] of eventsOf(await call(`v1/jobs/${id}/events`))) {
      if (name === "progress") chart.replaceChildren(...curve(measured, told), metrics(told.metrics));
      if (name === "stage") course.append(stage(told));
    }
    chart.querySelectorAll("progress, table").forEach((one) => one.remove());
    ends.replaceChildren(...await result(id));
  } catch (error) {
    ends.replaceChildren(element("p", error.message, "bad"));
  }
}

/** The batch, epoch and end metrics of a training, as its worker reports them. */
function metrics(named) {
  const table = document.createElement("table");
  for (const [name, value] of Object.entries(named)) {
    table.insertRow().append(element("th", name), element("td", String(Number.isInteger(value) ? value : Number(value.toPrecision(4))), "number"));
  }
  return table;
}

function stage(told) {
  const line = document.createElement("li");
  line.append(element("time", when(told.at_ms)), `${told.name}${told.detail ? `: ${told.detail}` : ""}`);
  return line;
}

async function result(id) {
  const job = await (await call(`v1/jobs/${id}`)).json(), parts = [metrics(job.training_metrics)];
  if (job.reason) parts.push(element("p", job.reason, "bad"));
  if (job.money.contracts.length) parts.push(element("p", account(job)));
  if (job.worker) parts.push(element("p", `Node ${short(job.worker)}${job.verified_by.length ? `, found right by ${job.verified_by.map(short).join(", ")}` : ""}`));
  if (Array.isArray(job.result)) parts.push(...job.result.flatMap((one, index) => [element("h3", `Answer ${index + 1}`), element("pre", one.text.trimStart())]));
  if (job.receipt_id) parts.push(element("p"), saver("Save the receipt", `v1/jobs/${id}/receipt`, `${id}.receipt.json`));
  if (job.receipt_id && job.kind === "train") parts.push(" ", saver("Save the weights", `v1/jobs/${id}/result`, `${id}.safetensors`));
  return parts;
}
