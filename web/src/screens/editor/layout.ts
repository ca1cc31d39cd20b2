/** Places nodes on the canvas. Data flows from top to bottom. */

import { Graph as LayoutGraph, type EdgeLabel, type GraphLabel, layout, type NodeLabel } from "@dagrejs/dagre";
import { type Graph, INPUT, type Model, OUTPUT, type Point } from "./types";
import { lookUp } from "./values";

export const NODE_WIDTH = 256;
export const NODE_HEIGHT = 56;
export const ROW_HEIGHT = 96;
export const COLUMN_WIDTH = NODE_WIDTH + 32;
/** Dagre recurses along the graph and is slow on large ones, so these are placed in the order of their file. */
const LAYERED_NODES_MAX = 400;
const GRID_ROWS = 50;

export interface Connection {
  id: string;
  source: string;
  target: string;
  /** The connection's place among the target's inputs. */
  index: number;
}

export function nodeIds(graph: Graph): string[] {
  return [INPUT, ...graph.nodes.map((layer) => layer.id), OUTPUT];
}

export function connectionsOf(graph: Graph): Connection[] {
  return [...graph.nodes, { id: OUTPUT, in: graph.output ? [graph.output] : [] }].flatMap((layer) =>
    layer.in.map((source, index) => ({ id: `${source}-${layer.id}-${index}`, source, target: layer.id, index })),
  );
}

export function positionOf(model: Model, id: string): Point {
  return lookUp(model.positions, id) ?? [0, 0];
}

/** Returns where a connection can pass to the right of the nodes on its straight line, if there are any. */
export function detourOf(points: Point[], [sourceX, sourceY]: Point, [targetX, targetY]: Point): number | undefined {
  const slope = (targetX - sourceX) / (targetY - sourceY);
  const pointsBetween = points.filter((point) => point[1] > sourceY + NODE_HEIGHT && point[1] < targetY - NODE_HEIGHT);
  if (!pointsBetween.some(([x, y]) => Math.abs(sourceX + slope * (y - sourceY) - x) < NODE_WIDTH / 2)) return undefined;
  const margin = 12 + 6 * Math.min(pointsBetween.length, 10); // A longer connection passes outside a shorter one.
  return Math.max(sourceX, targetX, ...pointsBetween.map(([x]) => x)) + NODE_WIDTH + margin;
}

export function arrange(model: Model): Model {
  const { graph } = model;
  const isLayered = graph.nodes.length > 0 && graph.nodes.length <= LAYERED_NODES_MAX;
  return { ...model, positions: Object.fromEntries(isLayered ? layeredPositions(graph) : gridPositions(graph)) };
}

/** Arranges a model unless each of its nodes already has a position. */
export function withPositions(model: Model): Model {
  const entries = nodeIds(model.graph).map((id) => [id, positionOf(model, id)] as const);
  const isPlaced = entries.every(([id]) => lookUp(model.positions, id));
  return isPlaced ? { ...model, positions: Object.fromEntries(entries) } : arrange(model);
}

function gridPositions(graph: Graph): [string, Point][] {
  return nodeIds(graph).map((id, index) => [
    id,
    [Math.floor(index / GRID_ROWS) * COLUMN_WIDTH, (index % GRID_ROWS) * ROW_HEIGHT],
  ]);
}

function layeredPositions(graph: Graph): [string, Point][] {
  const drawing = new LayoutGraph<GraphLabel, NodeLabel, EdgeLabel>();
  const key = (id: string) => `node ${id}`;
  // The wide gap around an edge moves layers aside for a skip connection.
  drawing.setGraph({ ranksep: ROW_HEIGHT - NODE_HEIGHT, nodesep: COLUMN_WIDTH - NODE_WIDTH, edgesep: NODE_WIDTH + 64 });
  for (const id of nodeIds(graph)) drawing.setNode(key(id), { width: NODE_WIDTH, height: NODE_HEIGHT });
  const output = graph.output || (graph.nodes.at(-1)?.id ?? INPUT);
  for (const { source, target } of connectionsOf({ ...graph, output })) drawing.setEdge(key(source), key(target), {});
  layout(drawing);
  const centre = (id: string): Point => [drawing.node(key(id)).x ?? 0, drawing.node(key(id)).y ?? 0];
  // Dagre does not know the order of inputs. A mirror image may cross fewer of them.
  const direction = graph.nodes.reduce(
    (sum, layer) => sum + Math.sign(centre(layer.in.at(-1) ?? INPUT)[0] - centre(layer.in[0] ?? INPUT)[0]),
    0,
  );
  return nodeIds(graph).map((id) => {
    const [x, y] = centre(id);
    return [id, [Math.round(direction < 0 ? -x : x), Math.round(y)]];
  });
}
