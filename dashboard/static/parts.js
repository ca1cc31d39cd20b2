// Helpers shared by the whole page: authenticated requests, DOM elements and number formats.

export const $ = (id) => document.getElementById(id);

let key = decodeURIComponent(/^#(cyx-.*)$/.exec(location.hash)?.[1] ?? "") || sessionStorage.getItem("key") || "";
if (location.hash.startsWith("#cyx-")) history.replaceState(null, "", location.pathname);

export const keyIsKnown = () => key !== "";

export function keepKey(other) {
  key = other ?? key;
  sessionStorage.setItem("key", key);
}

export async function call(path, options = {}) {
  const headers = {"content-type": "application/json", ...(key && {authorization: `Bearer ${key}`})};
  const reply = await fetch(path, {...options, headers}).catch(() => { throw new Error("cyxnode is down or does not answer"); });
  if (reply.ok) return reply;
  const body = await reply.json().catch(() => ({}));
  throw Object.assign(new Error(body.error?.message ?? `the server answered with status ${reply.status}`), {status: reply.status});
}

/** Yield the server-sent events of a response as [name, data]. */
export async function* eventsOf(reply) {
  let rest = "";
  for await (const piece of reply.body.pipeThrough(new TextDecoderStream())) {
    const blocks = (rest + piece).split("\n\n");
    rest = blocks.pop();
    for (const block of blocks) {
      const name = /^event: (.*)$/m.exec(block)?.[1] ?? "";
      const data = /^data: (.*)$/m.exec(block)?.[1];
      if (data?.startsWith("{")) yield [name, JSON.parse(data)];
    }
  }
}

export function element(tag, text = "", kind = "", title = "") {
  const created = document.createElement(tag);
  if (text !== "") created.append(text);  // never parsed as markup, because some texts come from untrusted peers
  if (kind) created.className = kind;
  if (title) created.title = title;
  return created;
}

/** Create an element with children, skipping those that are falsy. */
export function box(tag, kind, ...children) {
  const created = element(tag, "", kind);
  created.append(...children.filter(Boolean));
  return created;
}

/** Create an element whose text shows `backticked` parts as code. */
export const prose = (tag, text, kind = "") =>
  box(tag, kind, ...text.split("`").map((part, index) => index % 2 ? element("code", part) : part));

const drawn = new WeakMap();

/** Redraw only what has changed, so that a selection or a tooltip survives the next update. */
export function redraw(container, data, draw) {
  const text = JSON.stringify(data);
  if (drawn.get(container) !== text) container.replaceChildren(...draw().filter(Boolean));
  drawn.set(container, text);
}

/** Show figures as cards, each given as [label, value, unit, caption]. */
export const showCards = (container, cards) => redraw(container, cards, () => cards.map(([label, value, unit, below]) =>
  box("div", "", element("dt", label), box("dd", "value", value, unit && element("small", ` ${unit}`)), below && element("dd", below, "dim"))));

/** Create a button that downloads `path` from the gateway as the file `name`. */
export function saver(text, path, name) {
  const button = element("button", text, "quiet");
  button.id = name;
  button.addEventListener("click", async () => {
    try {
      const link = Object.assign(element("a"), {href: URL.createObjectURL(await (await call(path)).blob()), download: name});
      link.click();
      URL.revokeObjectURL(link.href);
    } catch (error) {
      button.after(element("p", error.message, "bad"));
    }
  });
  return button;
}

/** Fill a table, preserving the keyboard focus. A cell is a text, an element, or [content, class, title]. */
export function fill(table, heads, rows, emptyText) {
  const line = (tag, cells) => {
    const row = document.createElement("tr");
    row.append(...cells.map((cell) => element(tag, ...[cell].flat())));
    return row;
  };
  const focused = table.contains(document.activeElement) ? document.activeElement.id : "";
  if (rows.length) table.replaceChildren(line("th", heads), ...rows.map((row) => line("td", row)));
  else table.replaceChildren(line("td", [[emptyText, "dim"]]));
  if (focused) document.getElementById(focused)?.focus({preventScroll: true});
}

export const short = (id) => id.slice(0, 8);
export const money = (amount) => Number(amount).toLocaleString(undefined, {maximumSignificantDigits: 4});
export const figure = (value) => value && (Math.abs(value) < 1e-3 || Math.abs(value) >= 1e6) ? Number(value.toPrecision(3)).toExponential() : money(value);
export const cyx = (micro) => (micro / 1e6).toFixed(6);
export const sol = (lamports) => (lamports / 1e9).toFixed(6);
export const percent = (share) => `${Math.round(100 * share)} %`;
export const count = (number, noun) => `${number.toLocaleString()} ${noun}${number === 1 ? "" : "s"}`;

/** Format micro-CYX as CYX, with more decimals for smaller amounts. */
export function rounded(micro) {
  const decimals = micro === 0 || Math.abs(micro) >= 1e7 ? 2 : Math.abs(micro) >= 1e3 ? 4 : 6;
  return (micro / 1e6).toLocaleString(undefined, {minimumFractionDigits: decimals, maximumFractionDigits: decimals});
}

export function duration(ms) {
  const s = Math.max(0, Math.round(ms / 1000)), m = Math.floor(s / 60), h = Math.floor(m / 60);
  return h >= 48 ? `${Math.floor(h / 24)} d ${h % 24} h` : h ? `${h} h ${m % 60} min` : m ? `${m} min ${s % 60} s` : `${s} s`;
}

let rate = null;
/** Set the exchange rate in USD per CYX, or null if the gateway has none. */
export function setRate(other) { rate = other; }
export const usd = (amount) => rate === null ? "" : `$${money(amount * rate)}`;

export function when(ms) {
  const date = new Date(ms);
  const today = date.toDateString() === new Date().toDateString();
  return today ? date.toLocaleTimeString() : date.toLocaleString(undefined, {dateStyle: "medium", timeStyle: "short"});
}
