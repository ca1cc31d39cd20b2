/** Looks up, formats and parses the values that the editor shows. */

import { type Argument, type Catalogue, type NodeReport, OUTPUT, type Problem, type Report } from "./types";

/** Reads a record by a layer's id, which may be a name that all objects inherit, such as "constructor". */
export function lookUp<T>(record: Record<string, T>, id: string): T | undefined {
  return Object.hasOwn(record, id) ? record[id] : undefined;
}

export function without<T>(record: Record<string, T>, ...names: string[]): Record<string, T> {
  return Object.fromEntries(Object.entries(record).filter(([name]) => !names.includes(name)));
}

export function findOperation(catalogue: Catalogue, name: string | undefined) {
  return catalogue.operations.find((operation) => operation.name === name);
}

export function groupColor(catalogue: Catalogue, group: string | undefined): string {
  const index = [...new Set(catalogue.operations.map((operation) => operation.group))].indexOf(group ?? "");
  return index < 0 ? "var(--border-strong)" : `var(--series-${(index % 8) + 1})`;
}

/** Returns the findings for a canvas node. The output node shows those of the whole graph. */
export function nodeReport(report: Report | undefined, id: string): NodeReport | undefined {
  if (!report || id !== OUTPUT) return report && lookUp(report.nodes, id);
  const { output, nodes } = report.model_definition;
  const shape = lookUp(report.nodes, output)?.shape ?? null;
  return { shape, parameters: null, inferred: {}, problems: nodes.length ? report.problems : [] };
}

export function allProblems(report: Report | undefined): { id: string; problem: Problem }[] {
  return [...Object.keys(report?.nodes ?? {}), OUTPUT].flatMap((id) =>
    (nodeReport(report, id)?.problems ?? []).map((problem) => ({ id, problem })),
  );
}

export function sentence(text: string): string {
  return `${text.charAt(0).toUpperCase()}${text.slice(1)}.`;
}

export function formatProblem({ argument, message }: Problem): string {
  return argument ? `${argument} ${message}.` : sentence(message);
}

export function formatShape(shape: unknown): string {
  return Array.isArray(shape) ? shape.map(formatValue).join(" × ") : "?";
}

export function formatValue(value: unknown): string {
  if (value === undefined || value === null) return "";
  if (Array.isArray(value)) return value.map(formatValue).join(", ");
  return typeof value === "string" ? value : JSON.stringify(value);
}

/** Converts typed text to a JSON value. Text that is no number stays text, and the server says what is wrong. */
export function parseValue(text: string, kind: Argument["kind"]): unknown {
  if (!text.trim()) return undefined;
  if (kind === "ints") {
    const sizes = text.split(/[\s,x×()[\]]+/).filter(Boolean);
    return sizes.every((size) => /^[1-9]\d{0,14}$/.test(size)) ? sizes.map(Number) : text;
  }
  if (kind === "int") return /^\s*-?\d{1,15}\s*$/.test(text) ? Number(text) : text;
  return Number.isFinite(Number(text)) ? Number(text) : text;
}
