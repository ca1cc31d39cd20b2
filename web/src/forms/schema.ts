/** The JSON Schema of a run's settings, and the conversion between a setting and the text of its input. */

import { type Resource, type Schemas, useResource, type WithDocuments } from "../api";

export type Kind = "finetune" | "graph";
/** The body of `POST /v1/runs` without its kind. A setting that is absent has its default. */
export type Settings = Record<string, unknown>;

interface ValueSchema {
  type?: string;
  enum?: string[];
  anyOf?: ValueSchema[];
  prefixItems?: ValueSchema[];
}

export interface Property extends ValueSchema {
  title: string;
  description: string;
  default?: unknown;
  contentMediaType?: string;
  "x-group": string;
  "x-placeholder"?: string;
  "x-aliases"?: string[];
}

export type FormDescription = WithDocuments<
  Schemas["FormDescription"],
  { schemas: Record<Kind, { properties: Record<string, Property> }> }
>;

export type Problem = Schemas["SettingError"];

const NUMBER = /^[+-]?(\d+\.?\d*|\.\d+)(e[+-]?\d+)?$/i;

export function useFormDescription() {
  return useResource("/v1/studio/form") as Resource<FormDescription>;
}

/** Returns the settings with `changes`, in which undefined removes a setting. */
export function updated(settings: Settings, changes: Settings): Settings {
  return Object.fromEntries(Object.entries({ ...settings, ...changes }).filter(([, value]) => value !== undefined));
}

export function capitalized(text: string): string {
  return text.replace(/^[a-z]+(?=[ :]|$)/, (word) => word.charAt(0).toUpperCase() + word.slice(1));
}

export function problemText({ message, fix }: Omit<Problem, "field">): string {
  return capitalized(message.replace(/\.$/, "")) + (fix ? `. Fix: ${fix}.` : ".");
}

export function textOf(value: unknown): string {
  if (value === undefined || value === null) return "";
  if (typeof value === "string") return value;
  const isPlainList = Array.isArray(value) && !value.some((item) => textOf(item).includes(","));
  return isPlainList ? value.map(textOf).join(", ") : JSON.stringify(value);
}

/** Reads the text of an input. A text that does not suit the type stays as it is, and the server explains why. */
export function valueOf(input: string, schema: ValueSchema): unknown {
  const text = input.trim();
  if (!text) return undefined;
  for (const { type, prefixItems } of schema.anyOf ?? [schema]) {
    if (type === "string") return text;
    if (type === "number" || type === "integer") {
      if (NUMBER.test(text) && Math.abs(Number(text)) <= Number.MAX_SAFE_INTEGER) return Number(text);
    } else if (type === "object" || text.startsWith("[")) {
      try {
        return JSON.parse(text) ?? text;
      } catch {
        return text;
      }
    } else if (type === "array") {
      const items = text.split(",").filter((item) => item.trim());
      return items.map((item, index) => valueOf(item, prefixItems?.[index] ?? { type: "string" }));
    }
  }
  return text;
}
