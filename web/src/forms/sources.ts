/** A data source is an upload's id, a path or an address. Options may follow it, as in `file-1a?header=3&locale=de`. */

import { useResource } from "../api";
import { textOf } from "./schema";

const OPTION_NAMES = [
  "sheet",
  "header",
  "rows",
  "columns",
  "separator",
  "encoding",
  "locale",
  "format",
  "hidden",
] as const;
const OPTION_START = `(?=(?:${OPTION_NAMES.join("|")})=)`;

export type OptionName = (typeof OPTION_NAMES)[number];
export type SourceOptions = Partial<Record<OptionName, string>>;

/** Returns a data source without its options. */
export function fileOf(source: unknown): string {
  return textOf(source).split(new RegExp(`\\?${OPTION_START}`))[0] ?? "";
}

export function isUpload(source: unknown): boolean {
  return /^file-[0-9a-f]+$/.test(fileOf(source));
}

/** Returns the name under which a source was uploaded, or "" while that is unknown. */
export function useFilename(source: string | undefined): string {
  const name = fileOf(source);
  return useResource(isUpload(name) ? "/v1/files/{name}" : null, { name }).data?.filename ?? "";
}

/** Values are not escaped. A sheet may be called "R&D", so only a known name begins the next option. */
export function optionsOf(source: string): SourceOptions {
  const query = source.slice(fileOf(source).length + 1);
  const pairs = query ? query.split(new RegExp(`&${OPTION_START}`)) : [];
  return Object.fromEntries(pairs.map((pair) => pair.split(/=(.*)/s))) as SourceOptions;
}

/** Returns a source with these options instead of its own. Empty ones are left out. */
export function withOptions(source: unknown, options: SourceOptions): string {
  const pairs = OPTION_NAMES.filter((name) => options[name]).map((name) => `${name}=${options[name]}`);
  return fileOf(source) + (pairs.length ? `?${pairs.join("&")}` : "");
}
