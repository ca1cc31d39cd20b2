/** The documents of the editor's routes. `docs/reference/graph.md` describes the graph. */

import type { Schemas, WithDocuments } from "../../api";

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

export type Graph = {
  version: number;
  input: { shape: unknown; dtype: unknown };
  nodes: Layer[];
  output: string;
};

export type Model = WithDocuments<Schemas["GraphDraftOutput"], { graph: Graph }>;

export type Argument = Schemas["GraphArgument"];
export type Operation = Schemas["GraphOperation"];
export type Example = WithDocuments<Schemas["GraphExample"], { input: Graph["input"] }>;

export type Template = WithDocuments<Schemas["Template"], { graph: Graph }>;

export type Catalogue = WithDocuments<Schemas["GraphCatalogue"], { templates: Template[]; examples: Example[] }>;

export type Problem = Schemas["GraphProblem"];
export type NodeReport = Schemas["GraphNodeReport"];
export type Report = WithDocuments<Schemas["GraphReport"], { model_definition: Graph }>;

export type GraphData = Schemas["GraphData"];

/** The group of a change that follows from the last one, and so is undone with it. */
export const CONSEQUENCE = "consequence";

/** Applies a change as one undo step. Changes with the same `group` in quick succession share a step. */
export type Edit = (change: (model: Model) => Model, group?: string) => void;
