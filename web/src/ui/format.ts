// Formats of numbers and times. An unknown value is shown as a dash, never as zero.

type Value = number | null | undefined;

const UNKNOWN = "–";
const METRIC_MAX = 1e9;
const BYTE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB"];

function orUnknown(format: (value: number) => string): (value: Value) => string {
  return (value) => (value === null || value === undefined ? UNKNOWN : format(value));
}

function numberFormat(options: Intl.NumberFormatOptions): (value: number) => string {
  let format: Intl.NumberFormat | undefined;
  return (value) => (format ??= new Intl.NumberFormat("en-US", options)).format(value);
}

const whole = numberFormat({ maximumFractionDigits: 0 });
// The server words some shares in sentences, and Python rounds a half to the even neighbour.
const wholeAsInPython = numberFormat({ maximumFractionDigits: 0, roundingMode: "halfEven" });
const oneDecimal = numberFormat({ maximumFractionDigits: 1 });
const twoDecimals = numberFormat({ maximumFractionDigits: 2 });
const fourDigits = numberFormat({ maximumSignificantDigits: 4 });
const money = (amount: number) => (Math.abs(amount) < 10 ? fourDigits(amount) : twoDecimals(amount));

/** Round micro-CYX to at least four digits, so that a small price never reads as zero. */
export const formatCyxAmount = orUnknown((micro) => money(micro / 1e6));
export const formatCyx = orUnknown((micro) => `${formatCyxAmount(micro)} CYX`);
export const formatSol = orUnknown((lamports) => `${money(lamports / 1e9)} SOL`);
export const formatPercent = orUnknown((fraction) => `${wholeAsInPython(100 * fraction)}%`);

export const formatNumber = orUnknown((value) => {
  const size = Math.abs(value);
  if (size !== 0 && (size < 1e-4 || size >= 1e12)) return Number(value.toPrecision(3)).toExponential();
  return size >= 1000 ? whole(value) : fourDigits(value);
});

/** Format a reported metric. A worker sends METRIC_MAX in place of a value that is larger or not finite. */
export const formatMetric = orUnknown((value) => (Math.abs(value) === METRIC_MAX ? "diverged" : formatNumber(value)));

export const formatBytes = orUnknown((bytes) => {
  const power = Math.min(BYTE_UNITS.length - 1, Math.floor(Math.log2(Math.max(1, bytes)) / 10));
  return `${oneDecimal(bytes / 1024 ** power)} ${BYTE_UNITS[power] ?? ""}`;
});

function twoUnits(count: number, ratio: number, largeUnit: string, smallUnit: string): string {
  const large = `${whole(Math.floor(count / ratio))} ${largeUnit}`;
  return count % ratio ? `${large} ${whole(count % ratio)} ${smallUnit}` : large;
}

export const formatDuration = orUnknown((seconds) => {
  if (seconds > 0 && seconds < 0.9995) return `${whole(1000 * seconds)} ms`;
  if (seconds < 10) return `${oneDecimal(Math.max(0, seconds))} s`;
  if (seconds < 59.5) return `${whole(seconds)} s`;
  if (seconds < 600) return twoUnits(Math.round(seconds), 60, "min", "s");
  const minutes = Math.round(seconds / 60);
  if (minutes < 60) return `${whole(minutes)} min`;
  return minutes < 24 * 60 ? twoUnits(minutes, 60, "h", "min") : twoUnits(Math.round(minutes / 60), 24, "d", "h");
});

export function formatCount(count: Value, noun = "", plural = `${noun}s`): string {
  const number = orUnknown(whole)(count);
  return noun ? `${number} ${count === 1 ? noun : plural}` : number;
}

/** Show the local time of day, with the date unless it is today. */
export const formatTime = orUnknown((ms) => {
  const date = new Date(ms);
  if (date.toDateString() === new Date().toDateString()) return date.toTimeString().slice(0, 8);
  return date.toLocaleString("en-GB", { dateStyle: "medium", timeStyle: "short" });
});

export const formatAgo = orUnknown((ms) => {
  const minutes = Math.floor((Date.now() - ms) / 60_000);
  if (minutes < 1) return "just now";
  if (minutes < 60) return `${whole(minutes)} min ago`;
  const hours = Math.floor(minutes / 60);
  return hours < 24 ? `${whole(hours)} h ago` : `${formatCount(Math.floor(hours / 24), "day")} ago`;
});

export function shortId(id: string | null | undefined): string {
  return id ? id.slice(0, 8) : UNKNOWN;
}

const SETTING_LABELS = new Map([
  ["dataset_uri", "data"],
  ["dataset_uri (hash)", "data (hash)"],
  ["model_definition", "model"],
]);

/** Returns what the screens call a setting whose name in the API would mean nothing to their user. */
export const settingLabel = (name: string): string => SETTING_LABELS.get(name) ?? name;
