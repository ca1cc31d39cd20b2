// A chat with a model. Each response shows the worker that generated it and its cost.

import {$, call, element, eventsOf, money, short} from "./parts.js";

const messages = [];
let busy = false;

/** Update the model selector with the models that are currently served. */
export function offerModels(names) {
  if (names.join() !== [...$("model").options].map((option) => option.value).join())
    $("model").replaceChildren(...names.map((name) => new Option(name, name)));
  $("send").disabled = busy || !names.length;
}

async function answer(bubble) {
  const body = JSON.stringify({model: $("model").value, messages, stream: true});
  const startedAt = performance.now();
  let text = "", tokens = 0, origin = null;
  for await (const [, chunk] of eventsOf(await call("v1/chat/completions", {method: "POST", body}))) {
    if (chunk.error) throw new Error(chunk.error.message);
    text += chunk.choices[0]?.delta.content ?? "";
    bubble.firstChild.textContent = text.trimStart() || (chunk.choices[0]?.delta.reasoning_content ? "Thinking…" : "…");
    origin = chunk.x_cyxnode ?? origin;
  }
  const seconds = ((performance.now() - startedAt) / 1000).toFixed(1);
  if (origin) bubble.append(element("small", `${short(origin.worker)} · ${money(origin.cost)} CYX · ${seconds} s`, "", `node ${origin.worker}, contract ${origin.job}`));
  return text;
}

async function ask() {
  const prompt = $("prompt").value.trim();
  if (!prompt || busy) return;
  busy = $("send").disabled = true;
  $("prompt").value = "";
  const bubble = element("div", "…");
  $("talk").append(element("div", prompt, "user"), bubble);
  messages.push({role: "user", content: prompt});
  try {
    messages.push({role: "assistant", content: await answer(bubble)});
  } catch (error) {
    bubble.append(element("small", error.message, "bad"));
    messages.pop();
    $("prompt").value ||= prompt;
  }
  busy = $("send").disabled = false;
  $("prompt").focus();
  document.dispatchEvent(new Event("answered"));
}

$("question").addEventListener("submit", (event) => {
  event.preventDefault();
  ask();
});
$("prompt").addEventListener("keydown", (event) => {
  if (event.key !== "Enter" || event.shiftKey || event.isComposing) return;
  event.preventDefault();
  ask();
});
