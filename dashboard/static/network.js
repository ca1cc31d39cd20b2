// The members of the network, and what this home's open jobs wait for. Peers chose the names: they are only ever text.

import {$, box, count, element, prose, redraw, short, when} from "./parts.js";

const TONES = {online: "good", busy: "live", paused: "warn", missing: "bad", unknown: ""};

export function showNetwork(network) {
  const {members, jobs, problems} = network, byNode = new Map(members.map((one) => [one.node, one]));
  const counts = Object.keys(TONES).map((state) => [members.filter((one) => one.state === state).length, state]).filter(([number]) => number);
  const summary = counts.map((one) => one.join(" ")).join(", ") || (network.checked_at_ms === null ? "Looking for members…" : "");
  redraw($("members-summary"), [network.name, summary], () => [network.name && element("bdi", network.name), network.name && summary && " · ", summary]);
  redraw($("problems"), problems, () => problems.map((one) => box("p", "finding urgent", element("span", one.text), one.fix && prose("span", ` ${one.fix}`, "dim"))));
  const shown = members.map((one) => ({...one, last_seen_ms: isSilent(one) && one.last_seen_ms})), nobody = network.checked_at_ms !== null && !problems.length;
  redraw($("member-rows"), [shown, nobody], () => members.length ? members.map(member) : [nobody && prose("p", "No provider has joined yet. Start one with `cyxnode up`.", "dim empty")]);
  redraw($("waiting"), [jobs, shown], () => jobs.length ? [element("h3", "Open jobs"), ...jobs.map((job) => waiting(job, byNode))] : []);
}

const isSilent = (one) => ["missing", "unknown"].includes(one.state);
const pill = (one) => element("span", one.state, `pill ${TONES[one.state]}`);
const named = (one) => box("span", "member-name", one.name && element("bdi", one.name), element("code", one.short_id, "", one.node));

function member(one) {
  const roles = [one.devices.length && !one.judge_only && "worker", one.juror && "juror"].filter(Boolean).join(", ");
  return box("div", "member", named(one),
    box("span", "", pill(one), isSilent(one) && element("small", ` last seen ${when(one.last_seen_ms)}`, "dim")),
    box("span", "", ...one.devices.length ? one.devices.map(device) : [element("span", "Hardware unknown", "dim")]),
    element("span", roles, "dim"));
}

function device({name, slots, memory_mb: mb, busy, paused}) {
  const use = slots > 1 ? [busy && `${busy} busy`, paused && `${paused} paused`] : [];
  return box("p", "", `${slots} × `, element("bdi", name), element("span", ` · ${[`${(mb / 1000).toFixed(1)} GB`, ...use].filter(Boolean).join(" · ")}`, "dim", `Memory for jobs, in each of ${count(slots, "slot")}`));
}

function waiting(job, byNode) {
  return box("div", "waits",
    box("p", "", element("bdi", job.name), element("small", ` ${short(job.job_id)} · ${job.role}`, "dim")),
    box("p", "", `Waits for ${job.waits_for}. `, job.fix && prose("span", job.fix, "dim")),
    job.nodes.length && box("p", "awaited", ...job.nodes.map((node) => box("span", "", named(byNode.get(node)), " ", pill(byNode.get(node))))));
}
