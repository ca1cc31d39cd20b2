// The members of the network, and what this home's open jobs wait for. Names come from peers, so they are never parsed as markup.

import {TONES as JOB_TONES} from "./jobs.js";
import {$, box, count, element, prose, redraw, short, when} from "./parts.js";

const TONES = {online: "good", busy: "live", paused: "warn", missing: "bad", incompatible: "bad", unknown: ""};

export function showNetwork(network) {
  const {members, jobs, problems} = network, byNode = new Map(members.map((peer) => [peer.node, peer]));
  const counts = Object.keys(TONES).map((state) => [members.filter((peer) => peer.state === state).length, state]).filter(([number]) => number);
  const summary = counts.map((pair) => pair.join(" ")).join(", ") || (network.checked_at_ms === null ? "Looking for members…" : "");
  redraw($("members-summary"), [network.name, summary], () => [network.name && element("bdi", network.name), network.name && summary && " · ", summary]);
  const findings = [...problems, ...network.warnings];
  redraw($("problems"), findings, () => findings.map((problem) => box("p", "finding urgent", element("span", problem.text), problem.fix && prose("span", ` ${problem.fix}`, "dim"))));
  const shown = members.map((peer) => ({...peer, last_seen_ms: isSilent(peer) && peer.last_seen_ms})), nobody = network.checked_at_ms !== null && !problems.length;
  redraw($("member-rows"), [shown, nobody], () => members.length ? members.map(member) : [nobody && prose("p", "No provider has joined yet. Start one with `cyxnode up`.", "dim empty")]);
  const queues = network.queues.filter((provider) => provider.jobs.length);
  const queueTexts = queues.map((provider) => [provider.node, provider.detail, provider.jobs.map((job) => [job.job_id, job.activity.state, job.activity.detail])]);
  redraw($("waiting"), [jobs, shown, queueTexts], () => [
    queues.length && element("h3", "Queue"), ...queues.map(queue),
    jobs.length && element("h3", "Open jobs"), ...jobs.map((job) => waiting(job, byNode))]);
}

function queue(provider) {
  return box("div", "waits",
    box("p", "", "On ", element("bdi", provider.member || provider.name), element("small", ` ${[short(provider.node), provider.hardware, provider.detail].filter(Boolean).join(" · ")}`, "dim")),
    ...provider.jobs.map(({job_id: id, member: buyer, activity}) => box("p", "",
      element("span", activity.state, `pill ${JOB_TONES[activity.state] ?? ""}`), " ", element("bdi", buyer), element("small", ` ${short(id)} `, "dim"), element("span", activity.detail))));
}

const isSilent = (peer) => ["missing", "unknown"].includes(peer.state);
const pill = (peer) => element("span", peer.state, `pill ${TONES[peer.state]}`);
const named = (peer) => box("span", "member-name", peer.name && element("bdi", peer.name), element("code", peer.short_id, "", peer.node));

function member(peer) {
  const roles = [peer.devices.length && !peer.judge_only && "worker", peer.juror && "juror"].filter(Boolean).join(", ");
  return box("div", "member", named(peer),
    box("span", "", pill(peer), isSilent(peer) && element("small", ` last seen ${when(peer.last_seen_ms)}`, "dim")),
    box("span", "", ...peer.devices.length ? peer.devices.map(device) : [element("span", "Hardware unknown", "dim")]),
    element("span", [roles, peer.release].filter(Boolean).join(" · "), "dim"));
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
