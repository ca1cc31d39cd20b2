// What all parts of the page share: calls with the key, elements, figures.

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
  const told = await reply.json().catch(() => ({}));
  throw Object.assign(new Error(told.error?.message ?? `the server answered with status ${reply.status}`), {status: reply.status});
}

/** The events of a stream, as [name, data]. */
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
  const made = document.createElement(tag);
  if (text !== "") made.append(text);  // never as markup: strangers write some of it
  if (kind) made.className = kind;
  if (title) made.title = title;
  return made;
}

/** An element around others; what is false or empty among them is left out. */
export function box(tag, kind, ...children) {
  const made = element(tag, "", kind);
  made.append(...children.filter(Boolean));
  return made;
}

/** A sentence in which `commands` are set as code. */
export const prose = (tag, text, kind = "") =>
  box(tag, kind, ...text.split("`").map((part, index) => index % 2 ? element("code", part) : part));

const drawn = new WeakMap();

/** Redraw only what has changed, so that a selection or a tooltip survives the next update. */
export function redraw(place, data, draw) {
  const text = JSON.stringify(data);
  if (drawn.get(place) !== text) place.replaceChildren(...draw().filter(Boolean));
  drawn.set(place, text);
}

/** Figures as cards: [label, value, unit, line below]. */
export const showCards = (place, cards) => redraw(place, cards, () => cards.map(([label, value, unit, below]) =>
  box("div", "", element("dt", label), box("dd", "value", value, unit && element("small", ` ${unit}`)), below && element("dd", below, "dim"))));

/** A button that saves what the gateway has at a path. */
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

/** A table. Cells are texts or elements, or [one of those, class, title]. What had the focus has it again. */
export function fill(table, heads, rows, nothing) {
  const line = (tag, cells) => {
    const row = document.createElement("tr");
    row.append(...cells.map((cell) => element(tag, ...[cell].flat())));
    return row;
  };
  const focused = table.contains(document.activeElement) ? document.activeElement.id : "";
  if (rows.length) table.replaceChildren(line("th", heads), ...rows.map((row) => line("td", row)));
  else table.replaceChildren(line("td", [[nothing, "dim"]]));
  if (focused) document.getElementById(focused)?.focus({preventScroll: true});
}

export const short = (id) => id.slice(0, 8);
export const money = (amount) => Number(amount).toLocaleString(undefined, {maximumSignificantDigits: 4});
export const figure = (value) => value && (Math.abs(value) < 1e-3 || Math.abs(value) >= 1e6) ? Number(value.toPrecision(3)).toExponential() : money(value);
export const cyx = (micro) => (micro / 1e6).toFixed(6);
export const sol = (lamports) => (lamports / 1e9).toFixed(6);
export const percent = (share) => `${Math.round(100 * share)} %`;
export const count = (number, noun) => `${number.toLocaleString()} ${noun}${number === 1 ? "" : "s"}`;

/** Micro-CYX with as many decimals as a glance needs. */
export function rounded(micro) {
  const decimals = micro === 0 || Math.abs(micro) >= 1e7 ? 2 : Math.abs(micro) >= 1e3 ? 4 : 6;
  return (micro / 1e6).toLocaleString(undefined, {minimumFractionDigits: decimals, maximumFractionDigits: decimals});
}

export function duration(ms) {
  const s = Math.max(0, Math.round(ms / 1000)), m = Math.floor(s / 60), h = Math.floor(m / 60);
  return h >= 48 ? `${Math.floor(h / 24)} d ${h % 24} h` : h ? `${h} h ${m % 60} min` : m ? `${m} min ${s % 60} s` : `${s} s`;
}

let rate = null;
/** Dollars for a CYX, or null where the gateway's owner has set none. */
export function setRate(other) { rate = other; }
export const usd = (amount) => rate === null ? "" : `$${money(amount * rate)}`;

export function when(ms) {
  const date = new Date(ms);
  const today = date.toDateString() === new Date().toDateString();
  return today ? date.toLocaleTimeString() : date.toLocaleString(undefined, {dateStyle: "medium", timeStyle: "short"});
}
