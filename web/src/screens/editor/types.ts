/** The documents of the editor's routes. `docs/graph.md` describes the graph. */

export const ROUTES = "/v1/studio/graphs";
export const INPUT = "input";
/** The canvas node that stands for the graph's output. No layer can have this id, since ids are lower case. */
export const OUTPUT = "Output";

export type Values = Record<string, unknown>;
export type Point = [x: number, y: number];

export interface Layer {
  id: string;
  op: string;
  in: string[];
  args: Values;
}

export interface Graph {
  version: number;
  input: { shape: unknown; dtype: unknown };
  nodes: Layer[];
  output: string;
}

export interface Model {
  graph: Graph;
  settings: Values;
  positions: Record<string, Point>;
}

export interface Argument {
  name: string;
  kind: "int" | "float" | "bool" | "ints";
  allowed: string;
  default: unknown;
  initial: unknown;
  is_inferred: boolean;
  help: string;
}

export interface Operation {
  name: string;
  group: string;
  description: string;
  min_inputs: number;
  max_inputs: number;
  arguments: Argument[];
}

export interface Example {
  name: string;
  title: string;
  description: string;
  input: Graph["input"];
  /** The size of its generated file, or null if the server knows the dataset by name. */
  file_bytes: number | null;
}

export interface Template {
  title: string;
  description: string;
  example: string;
  graph: Graph;
  settings: Values;
}

export interface Catalogue {
  operations: Operation[];
  templates: Template[];
  examples: Example[];
  id_pattern: string;
  file_max_bytes: number;
}

export interface Problem {
  message: string;
  fix: string;
  argument: string;
}

export interface NodeReport {
  shape: number[] | null;
  parameters: number | null;
  inferred: Values;
  problems: Problem[];
}

export interface Report {
  nodes: Record<string, NodeReport>;
  problems: Problem[];
  parameters: number;
  is_valid: boolean;
  model_definition: Graph;
}

/** Applies a change as one undo step. Changes with the same `group` in quick succession share a step. */
export type Edit = (change: (model: Model) => Model, group?: string) => void;
