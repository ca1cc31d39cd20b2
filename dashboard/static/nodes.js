// A card for each node: its state, why it has no work, and its slots.

import {sparkline} from "./charts.js";
import {box, count, duration, element, money, percent, prose, redraw, rounded, short} from "./parts.js";

const STATES = {working: "good", judging: "good", idle: "", paused: "warn"};
const cards = new Map();

export function showNodes(container, status) {
  const wanted = status.identities.filter((identity) => identity.is_node).map((node) => {
    if (!cards.has(node.name)) cards.set(node.name, box("article", "panel node", box("div", "heading"), box("div", "findings"), box("div", "slots")));
    const card = cards.get(node.name), [head, findings, slots] = card.children, live = node.running;
    const facts = describe(node, status.at_ms), jobs = status.jobs.filter((job) => job.identity === node.name && job.active);
    redraw(head, [live?.state, facts], () => [
      element("h3", node.name, "", node.address), element("span", live?.state ?? "offline", `pill ${STATES[live?.state] ?? "bad"}`),
      element("span", facts, "dim facts")]);
    redraw(findings, node.findings, () => node.findings.map((finding) => box("p", "finding", prose("span", finding.text), finding.fix && prose("span", ` ${finding.fix}`, "dim"))));
    redraw(slots, [live?.slots, live?.utilization_history, jobs], () => live?.slots.map((slotRow) => slot(slotRow, live, jobs)) ?? []);
    return card;
  });
  if (wanted.length !== container.children.length || wanted.some((child, index) => container.children[index] !== child)) container.replaceChildren(...wanted);
}

function describe(node, now) {
  const live = node.running, bids = live?.bids ?? {};
  return [
    node.earnings && `${rounded(node.earnings.today.earned_micro_cyx)} CYX today`,
    live && `asks ${money(live.rate_micro_cyx_per_s / 1e6)} CYX/s`,
    bids.bid && `won ${bids.won ?? 0} of ${count(bids.bid, "bid")}`,
    live && count(live.peers, "peer"),
    live && `up ${duration(now - live.started_at_ms).replace(/(min) .*/, "$1")}`,
  ].filter(Boolean).join(" · ");
}

function slot(slotRow, live, jobs) {
  const gb = (bytes) => (bytes / 1e9).toFixed(1), history = live.utilization_history[slotRow.id] ?? [];
  const readings = [
    slotRow.memory_total_bytes && `${slotRow.kind === "cpu" ? "RAM" : "VRAM"} ${gb(slotRow.memory_used_bytes ?? 0)} / ${gb(slotRow.memory_total_bytes)} GB`,
    slotRow.temperature_celsius !== null && `${Math.round(slotRow.temperature_celsius)} °C`,
    slotRow.power_watts !== null && `${Math.round(slotRow.power_watts)} W`,
    slotRow.gflops && (slotRow.gflops >= 1000 ? `${(slotRow.gflops / 1000).toFixed(1)} TFLOP/s` : `${Math.round(slotRow.gflops)} GFLOP/s`),
  ];
  const running = slotRow.jobs.map((id) => {
    const job = jobs.find((each) => each.job_id === id);
    return `${job?.name || `${job?.what ?? "job"} ${short(id)}`}${job?.progress ? `, ${percent(job.progress)}` : ""}`;
  });
  const chart = box("div", "", sparkline(history.map((share, index) => [index, share]), [0, 1]));
  chart.title = `Utilisation over the last ${duration(history.length * live.history_step_s * 1000)}`;
  const meter = element("div", "", "meter", "Memory in use");
  meter.style.setProperty("--share", `${100 * slotRow.memory_used_bytes / slotRow.memory_total_bytes}%`);
  return box("div", `slot ${running.length ? "busy" : ""}`,
    box("div", "top", element("span", slotRow.name, "", `Slot ${slotRow.id}`), element("strong", slotRow.utilization === null ? "–" : percent(slotRow.utilization))),
    chart, element("p", running.join("; ") || (slotRow.paused ? "Paused" : "Free"), running.length ? "good" : "dim", slotRow.paused), element("p", readings.filter(Boolean).join(" · "), "dim"), slotRow.memory_total_bytes && meter);
}
