/** The changes that a user can make to a model, as pure functions. */

import { COLUMN_WIDTH, connectionsOf, nodeIds, positionOf, ROW_HEIGHT } from "./layout";
import { type Graph, INPUT, type Layer, type Model, type Operation, OUTPUT, type Point, type Values } from "./types";
import { without } from "./values";

export const EMPTY_MODEL: Model = {
  graph: { version: 1, input: { shape: [1, 8, 8], dtype: "float32" }, nodes: [], output: "" },
  settings: {},
  positions: { [INPUT]: [0, 0], [OUTPUT]: [0, ROW_HEIGHT] },
};

export const DATA_SETTINGS = [
  "dataset_uri",
  "target",
  "inputs",
  "categorical",
  "size",
  "skip_invalid",
  "target_markers",
];

export function findLayer(graph: Graph, id: string | undefined): Layer | undefined {
  return graph.nodes.find((layer) => layer.id === id);
}

export function inputsOf(graph: Graph, id: string): string[] {
  if (id === OUTPUT) return graph.output ? [graph.output] : [];
  return findLayer(graph, id)?.in ?? [];
}

export function updateGraph(model: Model, changes: Partial<Graph>): Model {
  return { ...model, graph: { ...model.graph, ...changes } };
}

function updateLayer(model: Model, id: string, changes: Partial<Layer>): Model {
  const nodes = model.graph.nodes.map((layer) => (layer.id === id ? { ...layer, ...changes } : layer));
  return updateGraph(model, { nodes });
}

export function setInputs(model: Model, id: string, inputs: string[]): Model {
  if (id !== OUTPUT) return updateLayer(model, id, { in: inputs });
  return updateGraph(model, { output: inputs.find((source) => source !== INPUT) ?? "" });
}

export function canConnect(source: string, target: string): boolean {
  return source !== target && source !== OUTPUT && target !== INPUT && !(source === INPUT && target === OUTPUT);
}

/** Replaces the target's input at `index`, or appends one if there is none there. */
export function connect(model: Model, source: string, target: string, index: number): Model {
  const inputs = [...inputsOf(model.graph, target)];
  inputs.splice(index, 1, source);
  return setInputs(model, target, inputs);
}

export function setArgument(model: Model, id: string, name: string, value: unknown): Model {
  const args = findLayer(model.graph, id)?.args ?? {};
  return updateLayer(model, id, { args: value === undefined ? without(args, name) : { ...args, [name]: value } });
}

/** Chooses other data, and drops the settings that name columns of the data that it replaces. */
export function setData(model: Model, settings: Values): Model {
  const otherSettings = without(model.settings, ...DATA_SETTINGS, "auto_preprocess");
  return { ...model, settings: { ...otherSettings, ...settings } };
}

/** Chooses an upload, or no data. The loss is dropped, since it suited the former target. */
export function setFile(model: Model, source: string | undefined): Model {
  const settings = source ? { dataset_uri: source, auto_preprocess: true } : {};
  return setData({ ...model, settings: without(model.settings, "loss") }, settings);
}

export function move(model: Model, positions: Record<string, Point>): Model {
  return { ...model, positions: { ...model.positions, ...positions } };
}

/** Makes everything that reads `source` read `replacement`, or disconnects it if there is none. */
function redirect(model: Model, source: string, replacement: string | undefined): Model {
  const replace = (inputs: string[]) => inputs.flatMap((id) => (id === source ? (replacement ?? []) : id));
  const nodes = model.graph.nodes.map((layer) => ({ ...layer, in: replace(layer.in) }));
  return setInputs(updateGraph(model, { nodes }), OUTPUT, replace(inputsOf(model.graph, OUTPUT)));
}

export function rename(model: Model, id: string, newId: string): Model {
  const positions = { ...without(model.positions, id), [newId]: positionOf(model, id) };
  return { ...updateLayer(redirect(model, id, newId), id, { id: newId }), positions };
}

export function unusedId(graph: Graph, operation: string): string {
  const ids = new Set(nodeIds(graph));
  let number = 1;
  while (ids.has(`${operation.toLowerCase()}_${number}`)) number += 1;
  return `${operation.toLowerCase()}_${number}`;
}

export function newLayer(graph: Graph, operation: Operation): Layer {
  const initialArguments = operation.arguments.filter(({ initial }) => initial !== null);
  const args = Object.fromEntries(initialArguments.map(({ name, initial }) => [name, initial]));
  return { id: unusedId(graph, operation.name), op: operation.name, in: [], args };
}

export function addAt(model: Model, layer: Layer, position: Point, index = model.graph.nodes.length): Model {
  const nodes = [...model.graph.nodes];
  nodes.splice(index, 0, layer);
  return move(updateGraph(model, { nodes }), { [layer.id]: position });
}

function isOccupied(model: Model, [x, y]: Point): boolean {
  return Object.values(model.positions).some(
    ([otherX, otherY]) => Math.abs(otherX - x) < COLUMN_WIDTH && Math.abs(otherY - y) < ROW_HEIGHT,
  );
}

/** Inserts a layer between `source` and all that reads it, and moves lower nodes down if it needs their room. */
export function insertAfter(model: Model, layer: Layer, source: string): Model {
  const [x, y] = positionOf(model, source);
  const position: Point = [x, y + ROW_HEIGHT];
  let result = redirect(model, source, layer.id);
  if (isOccupied(model, position)) {
    const lowerNodes = Object.entries(model.positions).filter(([, point]) => point[1] > y);
    result = move(result, Object.fromEntries(lowerNodes.map(([id, [left, top]]) => [id, [left, top + ROW_HEIGHT]])));
  }
  if (!model.graph.nodes.length) result = updateGraph(result, { output: layer.id });
  return addAt(result, { ...layer, in: [source] }, position, nodeIds(model.graph).indexOf(source));
}

/** Adds a copy beside a layer. It has the same inputs, so it begins a new branch. */
export function duplicate(model: Model, layer: Layer, newId: string): Model {
  const position: Point = [...positionOf(model, layer.id)];
  while (isOccupied(model, position)) position[0] += COLUMN_WIDTH;
  return addAt(model, { ...layer, id: newId }, position, nodeIds(model.graph).indexOf(layer.id));
}

/** Removes layers and connections by id. What read a removed layer now reads that layer's first input. */
export function remove(model: Model, ids: string[]): Model {
  const layerIds = ids.filter((id) => findLayer(model.graph, id));
  let result = model;
  for (const { id, source, target, index } of connectionsOf(model.graph).reverse()) {
    if (!ids.includes(id) || layerIds.includes(source) || layerIds.includes(target)) continue;
    const inputs = inputsOf(result.graph, target).filter((_, place) => place !== index);
    result = setInputs(result, target, inputs);
  }
  for (const id of layerIds) {
    const source = inputsOf(result.graph, id).find((input) => input !== id);
    const nodes = result.graph.nodes.filter((layer) => layer.id !== id);
    result = redirect(updateGraph(result, { nodes }), id, source);
  }
  return { ...result, positions: without(result.positions, ...layerIds) };
}
