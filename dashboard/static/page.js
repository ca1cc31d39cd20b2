// The dashboard: fetches the status every two seconds while the page is visible, and shows it.

import {SOURCES, earningsChart} from "./charts.js";
import {updateGateway} from "./gateway.js";
import {chartWidth, showJobs} from "./jobs.js";
import {showNetwork} from "./network.js";
import {showNodes} from "./nodes.js";
import {$, call, count, cyx, element, fill, keepKey, keyIsKnown, prose, redraw, rounded, short, showCards, sol, when} from "./parts.js";

const POLL_MS = 2000, GATEWAY_POLL_MS = 5000, HIDDEN_POLL_MS = 60000, JOBS_MAX = 320, ANSWER_MS = 8000;
let limit = 20, gatewayDue = 0, wake = () => {}, updatedAt = null;

function showFigures(status, nodes) {
  const {earnings, spending} = status, sum = (name) => nodes.reduce((total, node) => total + (node.balances?.[name] ?? 0), 0);
  const slots = nodes.flatMap((node) => node.running?.slots ?? []), hasEarnings = nodes.some((node) => node.earnings);
  const week = earnings.days.slice(-7).reduce((total, day) => total + day.amounts.earned_micro_cyx, 0);
  const earned = (micro) => hasEarnings ? [rounded(micro), "CYX"] : ["unknown", ""];
  showCards($("figures"), [
    ...nodes.length ? [
      ["Earned today", ...earned(earnings.today.earned_micro_cyx), hasEarnings && `${rounded(week)} in 7 days`],
      ["Earned in total", ...earned(earnings.lifetime.earned_micro_cyx), hasEarnings && `${rounded(sum("escrow_micro_cyx"))} in escrow`],
      ["Slots in use", slots.length ? `${slots.filter((slot) => slot.jobs.length).length} of ${slots.length}` : "–", "", `${nodes.filter((node) => node.running).length} of ${count(nodes.length, "node")} running`],
      ["Stake", ...earned(sum("stake_micro_cyx")), hasEarnings && `${rounded(sum("free_stake_micro_cyx"))} free`]] : [],
    ...spending.jobs ? [
      ["Spent today", rounded(spending.today_micro_cyx), "CYX", `${rounded(spending.locked_micro_cyx)} locked`],
      ["Spent in total", rounded(spending.cost_micro_cyx), "CYX", count(spending.jobs, "job") + (spending.unknown_jobs ? `, ${spending.unknown_jobs} of unknown cost` : "")]] : []]);
  const active = new Set(status.jobs.filter((job) => job.active).map((job) => job.job_id)).size;
  document.title = [hasEarnings && `${rounded(earnings.today.earned_micro_cyx)} CYX today`, active && `${active} running`, "cyxnode"].filter(Boolean).join(" · ");
}

function showEarnings({days, today, lifetime}) {
  const width = chartWidth($("earnings-chart").parentElement);
  redraw($("earnings-chart"), [days, width], () => [earningsChart(days, width)]);
  const row = (name, key, kind = "", title = "", format = cyx) =>
    [[name, kind, title], ...[today, lifetime].map((amounts) => [format(amounts[key]), `number ${kind}`])];
  fill($("earnings-rows"), ["CYX", ["Today", "number"], ["Total", "number"]], [
    ...SOURCES.map(([kind, name]) => row(name, `${kind}_micro_cyx`)),
    ...lifetime.undated_micro_cyx ? [row("Work without a date", "undated_micro_cyx")] : [],
    row("Earned", "earned_micro_cyx", "sum", `Net of ${cyx(lifetime.shares_micro_cyx)} CYX that went to jurors and the treasury`),
    row("Lost", "lost_micro_cyx", lifetime.lost_micro_cyx ? "bad" : "dim", "Stake lost, mostly as deposits of failed claims"),
    row("Fees paid, SOL", "fee_lamports", "dim", "Solana transaction fees", sol),
    row("Fees refunded, SOL", "refund_lamports", "dim", "What buyers paid towards those fees, up to release 0.4.0", sol)]);
}

function showBalances(identities) {
  const number = (text, kind = "") => [text, `number ${kind}`];
  fill($("balance-rows"),
    ["Identity", ["Address", "more"], number("Wallet, CYX"), number("Escrow"), number("Stake"), number("Deposits", "more"), number("SOL", "more"), number("As of", "more")],
    identities.map(({name, address, balances: held}) => [name, [short(address), "more", address],
      ...["wallet", "escrow", "stake"].map((part) => number(rounded(held[`${part}_micro_cyx`]))), number(rounded(held.at_risk_micro_cyx), "more"),
      number(sol(held.wallet_lamports), "more"), number(when(held.read_at_ms), "dim more")]));
}

function show(status) {
  const nodes = status.identities.filter((identity) => identity.is_node), funded = status.identities.filter((identity) => identity.balances);
  const empty = !status.identities.length && !status.gateway;
  const network = status.network, isAlone = network?.checked_at_ms === null || network?.problems[0]?.code === "no_network";
  const sections = {welcome: empty, members: network && !(empty && isAlone), nodes: nodes.length, earnings: status.earnings.days.length, jobs: !empty, balances: funded.length, gateway: status.gateway};
  for (const [name, shown] of Object.entries(sections)) {
    for (const target of document.querySelectorAll(`#${name}, nav [href="#${name}"]`)) target.hidden = !shown;
  }
  $("home").textContent = `No node and no buyer has used ${status.home}. This page updates by itself.`;
  $("more").hidden = !status.more_jobs || limit >= JOBS_MAX;
  showFigures(status, nodes);
  redraw($("notes"), status.notes, () => status.notes.map((note) => prose("p", note, "finding")));
  if (network) showNetwork(network);
  $("problems").hidden = !sections.members;
  showNodes($("node-cards"), status);
  if (sections.earnings) showEarnings(status.earnings);
  showJobs(status);
  showBalances(funded);
}

/** Show the connection state. `stale` marks the page's content as outdated while the server does not answer. */
function showState(text, kind, stale = kind === "bad") {
  redraw($("state"), [text, kind], () => [element("span", text, `pill ${kind}`)]);
  document.querySelector("main").classList.toggle("stale", stale);
}

function open(isAuthorized) {
  $("door").hidden = isAuthorized;
  document.querySelector("main").hidden = document.querySelector("nav").hidden = !isAuthorized;
  if (!isAuthorized) $("key").focus();
}

async function update() {
  const status = await (await call(`dashboard/status?limit=${limit}`, {signal: AbortSignal.timeout(ANSWER_MS)})).json();
  open(true);
  keepKey();
  show(status);
  updatedAt = status.at_ms;
  if (status.outages.length) showState(status.outages.join(" · "), "bad", false);
  else showState(...status.live ? ["Live", "good"] : ["Checking the network…", ""]);
  if (status.gateway && Date.now() >= gatewayDue) {
    gatewayDue = Infinity;  // not awaited: this reads the chain, and must not delay the report of a chain outage
    updateGateway().then(() => "", (error) => error.message).then((failure) => {
      $("gateway-error").textContent = failure && `These figures are not up to date: ${failure}`;
      gatewayDue = gatewayDue && Date.now() + GATEWAY_POLL_MS;
    });
  }
}

async function poll() {
  for (;;) {
    try {
      await update();
    } catch (error) {
      if (error.status === 401) {
        showState(keyIsKnown() ? "This key is not valid" : "An API key is needed", "bad");
        return open(false);
      }
      showState(`${error.message}${updatedAt ? `; last update ${when(updatedAt)}` : ""}`, "bad");
    }
    await new Promise((resolve) => setTimeout(wake = resolve, document.hidden ? HIDDEN_POLL_MS : POLL_MS));
  }
}

$("door").addEventListener("submit", (event) => {
  event.preventDefault();
  keepKey($("key").value.trim());
  poll();
});
$("more").addEventListener("click", () => {
  limit *= 2;
  wake();
});
document.addEventListener("visibilitychange", () => wake());
document.addEventListener("answered", () => {
  gatewayDue = 0;
  wake();
});
poll();
