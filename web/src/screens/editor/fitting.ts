/** Adapts a model to the shapes of its data, as pure functions. */

import { findLayer, setArgument, updateGraph } from "./edits";
import { arrange } from "./layout";
import type { Catalogue, Graph, GraphData, Layer, Model } from "./types";

/** Returns the last Linear layer before the output, unless branches join after it. */
function headOf(graph: Graph): Layer | undefined {
  const visited = new Set<Layer>();
  let layer = findLayer(graph, graph.output);
  while (layer && layer.op !== "Linear" && layer.in.length === 1 && !visited.has(layer)) {
    visited.add(layer);
    layer = findLayer(graph, layer.in[0]);
  }
  return layer?.op === "Linear" ? layer : undefined;
}

export function withShapes(model: Model, data: GraphData): Model {
  const input = { shape: data.input_shape, dtype: data.input_dtype || model.graph.input.dtype };
  const head = headOf(model.graph);
  const result = updateGraph(model, { input });
  return head && data.outputs ? setArgument(result, head.id, "out_features", data.outputs) : result;
}

export function templateFor(catalogue: Catalogue, data: GraphData) {
  return catalogue.templates.find(
    ({ graph: { input } }) =>
      Array.isArray(input.shape) &&
      input.shape.length === data.input_shape.length &&
      input.dtype === (data.input_dtype || "float32"),
  );
}

/** Replaces the drawing with the first template that takes this kind of data. */
export function withTemplate(model: Model, catalogue: Catalogue, data: GraphData): Model {
  const template = templateFor(catalogue, data);
  return withShapes(template ? arrange({ ...model, graph: template.graph }) : model, data);
}

/** Returns whether the drawing is an unchanged template for another kind of data, such as a table's for images. */
function isOtherTemplate(model: Model, catalogue: Catalogue, data: GraphData): boolean {
  const layersOf = (graph: Graph) => JSON.stringify(withShapes({ ...model, graph }, data).graph.nodes);
  const template = catalogue.templates.find(({ graph }) => layersOf(graph) === layersOf(model.graph));
  const shape = template?.graph.input.shape;
  return Array.isArray(shape) && shape.length !== data.input_shape.length;
}

/** Confirms the guessed settings and sets the shapes. A canvas without work of the user's gets a template. */
export function followData(model: Model, catalogue: Catalogue, data: GraphData): Model {
  const hasLength = "epochs" in model.settings || "max_steps" in model.settings;
  const settings = { ...(!hasLength && data.training_settings), ...model.settings, ...data.guessed_settings };
  const result = { ...model, settings };
  if (data.problem) return result;
  const keepsGraph = model.graph.nodes.length > 0 && !isOtherTemplate(model, catalogue, data);
  return keepsGraph ? withShapes(result, data) : withTemplate(result, catalogue, data);
}
