// The dashboard: looks every few seconds, and puts what it gets into the page.

import {call, cyx, element, fill, keepKey, keyIsKnown, money, saver, setRate, short, usd, when} from "./parts.js";
import {showJobs} from "./jobs.js";
import {offerModels} from "./talk.js";

const LOOK_MS = 5000;
const NODE = /:(\w{8})\w{24,36}$/;  // of whom a model was asked
const $ = (id) => document.getElementById(id);

function showFigures(network, jobs) {
  const working = jobs.filter((job) => job.status === "running" || job.status === "pending").length;
  const figures = [
    ["Wallet", `${money(network.balance_cyx)} CYX`, usd(network.balance_cyx)],
    ["Locked in contracts", `${cyx(network.locked_micro_cyx)} CYX`, usd(network.locked_micro_cyx / 1e6)],
    ["Spent today", `${cyx(network.spent_today_micro_cyx)} CYX`, usd(network.spent_today_micro_cyx / 1e6)],
    ["Open contracts", String(working)],
    ["Nodes online", String(network.nodes.length)],
  ];
  const earned = network.own_nodes.reduce((sum, node) => sum + node.earned_micro_cyx, 0);
  if (network.own_nodes.length) figures.push(["Earned by your nodes as workers", `${cyx(earned)} CYX`, usd(earned / 1e6)]);
  $("figures").replaceChildren(...figures.map(([name, value, dollars]) => {
    const card = document.createElement("div");
    card.append(element("dt", name), element("dd", value), ...(dollars ? [element("dd", dollars, "dim")] : []));
    return card;
  }));
}

function showAnswers(answers) {
  fill($("answer-rows"),
    ["When", "Model", ["Node", "more"], ["Key", "more"], ["Read", "number more"], ["Written", "number"], ["First word", "number more"],
      ["Tokens/s", "number more"], ["CYX", "number"], ...dollars(), "Receipt"],
    answers.slice(0, 20).map((one) => [
      when(one.at_ms), [one.model.replace(NODE, ":$1"), "", one.model], [short(one.worker), "more", one.worker], [one.key || "–", "more"],
      [String(one.prompt_tokens), "number more"], [String(one.generated_tokens), "number"],
      [`${one.first_ms} ms`, "number more"], [pace(one), "number more"], [cyx(one.cost_micro_cyx), "number"],
      ...dollars(one.cost_micro_cyx / 1e6),
      saver("Save", `v1/answers/${one.receipt_id}/receipt`, `${one.receipt_id}.receipt.json`)]),
    "Nobody has asked yet. The first answer takes a second or two longer: a contract is made for it.");
}

/** A cell more, if there is a rate; its head without an amount. */
const dollars = (amount) => usd(0) ? [[amount === undefined ? "USD" : usd(amount), "number more"]] : [];
const pace = (one) => one.ms > one.first_ms ? (one.generated_tokens * 1000 / (one.ms - one.first_ms)).toFixed(0) : "–";

function showMarket(network) {
  fill($("model-rows"),
    ["Model", "Node", ["Context", "number more"], ["First word", "number more"], ["Tokens/s", "number"],
      ["CYX for 1,000 tokens", "number"], ...dollars()],
    network.models.flatMap((model) => model.offers.map((one, index) => [
      index ? "" : model.name, [short(one.node), "", `${model.name}:${one.node}`],
      [index ? "" : model.context.toLocaleString(), "number more"],
      [one.first_ms === null ? "–" : `${one.first_ms} ms`, "number more"],
      [one.tokens_per_s ? one.tokens_per_s.toFixed(0) : "–", "number"], [money(one.cyx_per_1000_tokens), "number"],
      ...dollars(one.cyx_per_1000_tokens)])),
    "Nobody serves a model yet: cyxnode models add makes a node of yours the first.");
  const own = new Map(network.own_nodes.map((node) => [node.id, node]));
  const others = network.nodes.filter((node) => !own.has(node.id));
  const mine = network.own_nodes.map((node) => ({...network.nodes.find((one) => one.id === node.id), ...node}));
  fill($("node-rows"),
    ["Node", ["Computes on", "more"], ["Models", "more"], ["Region", "more"], ["CYX an hour", "number"], [own.size ? "Earned" : "", "number"]],
    [...mine, ...others].map((node) => [
      [node.name ? `${node.name} (yours)` : short(node.id), "", node.id],
      [node.device ?? "offline", node.device ? "more" : "more bad"], [node.models?.join(", ") || "–", "more"], [node.region || "–", "more"],
      [node.cyx_per_s === undefined ? "–" : money(node.cyx_per_s * 3600), "number"],
      [node.name ? cyx(node.earned_micro_cyx) : "", "number"]]),
    "Nobody is there.");
}

async function look() {
  const [network, answers, jobs] = await Promise.all(
    ["v1/network", "v1/answers", "v1/jobs"].map((path) => call(path).then((reply) => reply.json())));
  offerModels(network.models.filter((one) => !one.dimensions).map((one) => one.name));
  setRate(network.usd_per_cyx);
  showFigures(network, jobs.data);
  showAnswers(answers.data);
  showJobs($("job-rows"), jobs.data);
  showMarket(network);
}

function say(text, bad) {
  $("state").textContent = text;
  $("state").className = bad ? "bad" : "";
}

function open(known) {
  $("door").hidden = known;
  document.querySelector("main").hidden = document.querySelector("nav").hidden = !known;
  if (!known) $("key").focus();
}

async function keepLooking() {
  for (;;) {
    try {
      if (!document.hidden) {
        await look();
        open(true);
        keepKey();
        say(`as of ${new Date().toLocaleTimeString()}`);
      }
    } catch (error) {
      say(error.status === 401 ? (keyIsKnown() ? "this key opens nothing" : "a key is needed") : error.message, true);
      if (error.status === 401) return open(false);
    }
    await new Promise((wake) => setTimeout(wake, LOOK_MS));
  }
}

$("door").addEventListener("submit", (event) => {
  event.preventDefault();
  keepKey($("key").value.trim());
  keepLooking();
});

document.addEventListener("answered", () => look().catch(() => {}));
keepLooking();
