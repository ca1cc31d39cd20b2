// The gateway's section: its spending, the latest completions, and the models and nodes on the network.

import {$, call, cyx, fill, money, rounded, saver, setRate, short, showCards, usd, when} from "./parts.js";
import {offerModels} from "./talk.js";

const NODE = /:(\w{8})\w{24,36}$/;  // the :NODE_ID suffix of a model name

export async function updateGateway() {
  const [network, answers] = await Promise.all(["v1/network", "v1/answers"].map((path) => call(path).then((reply) => reply.json())));
  offerModels(network.models.filter((model) => !model.dimensions).map((model) => model.name));
  setRate(network.usd_per_cyx);
  const card = (label, micro, note) => [label, rounded(micro), "CYX", [usd(micro / 1e6), note].filter(Boolean).join(" ")];
  showCards($("gateway-figures"), [
    card("Available", network.balance_cyx * 1e6), card("Locked in contracts", network.locked_micro_cyx),
    card("Spent through the gateway today", network.spent_today_micro_cyx, "with conversations that are still open"), ["Nodes online", String(network.nodes.length)]]);
  showAnswers(answers.data);
  showMarket(network);
}

function showAnswers(answers) {
  fill($("answer-rows"),
    ["When", "Model", ["Node", "more"], ["Key", "more"], ["Input", "number more"], ["Output", "number"], ["First token", "number more"],
      ["Tokens/s", "number more"], ["CYX", "number"], ...dollars(), "Receipt"],
    answers.slice(0, 20).map((answer) => [
      when(answer.at_ms), [answer.model.replace(NODE, ":$1"), "", answer.model], [short(answer.worker), "more", answer.worker], [answer.key || "–", "more"],
      [String(answer.prompt_tokens), "number more"], [String(answer.generated_tokens), "number"],
      [`${answer.first_ms} ms`, "number more"], [throughput(answer), "number more"], [cyx(answer.cost_micro_cyx), "number"],
      ...dollars(answer.cost_micro_cyx / 1e6),
      saver("Save", `v1/answers/${answer.receipt_id}/receipt`, `${answer.receipt_id}.receipt.json`)]),
    "No requests yet. The first one takes a second or two longer, because it opens a contract.");
}

/** Return a USD cell if the gateway has an exchange rate. Without an amount, return the column's heading. */
const dollars = (amount) => usd(0) ? [[amount === undefined ? "USD" : usd(amount), "number more"]] : [];
const throughput = (answer) => answer.ms > answer.first_ms ? (answer.generated_tokens * 1000 / (answer.ms - answer.first_ms)).toFixed(0) : "–";

function showMarket(network) {
  fill($("model-rows"),
    ["Model", "Node", ["Context", "number more"], ["First token", "number more"], ["Tokens/s", "number"],
      ["CYX per 1,000 tokens", "number"], ...dollars()],
    network.models.flatMap((model) => model.offers.map((offer, index) => [
      index ? "" : model.name, [short(offer.node), "", `${model.name}:${offer.node}`],
      [index ? "" : model.context.toLocaleString(), "number more"],
      [offer.first_ms === null ? "–" : `${offer.first_ms} ms`, "number more"],
      [offer.tokens_per_s ? offer.tokens_per_s.toFixed(0) : "–", "number"], [money(offer.cyx_per_1000_tokens), "number"],
      ...dollars(offer.cyx_per_1000_tokens)])),
    "No node serves a model yet. Register one on your own node with cyxnode models add.");
  const own = new Map(network.own_nodes.map((node) => [node.id, node]));
  const others = network.nodes.filter((node) => !own.has(node.id));
  const ownNodes = network.own_nodes.map((node) => ({...network.nodes.find((peer) => peer.id === node.id), ...node}));
  fill($("node-rows"),
    ["Node", ["Device", "more"], ["Models", "more"], ["Region", "more"], ["CYX per hour", "number"], [own.size ? "Earned" : "", "number"]],
    [...ownNodes, ...others].map((node) => [
      [node.name ? `${node.name} (yours)` : short(node.id), "", node.id],
      [node.device ?? "offline", node.device ? "more" : "more bad"], [node.models?.join(", ") || "–", "more"], [node.region || "–", "more"],
      [node.cyx_per_s === undefined ? "–" : money(node.cyx_per_s * 3600), "number"],
      [node.name ? cyx(node.earned_micro_cyx) : "", "number"]]),
    "No node is online.");
}
