import { BaseEdge, type Edge, type EdgeProps, getBezierPath } from "@xyflow/react";

export type CanvasEdge = Edge<{ detourX: number | undefined }>;

const RADIUS = 10;
const CLEARANCE = 2 * RADIUS;

/** A connection. It runs down at `detourX` if other nodes are in its way, so that a skip connection is visible. */
export function ConnectionEdge(props: EdgeProps<CanvasEdge>) {
  const { sourceX, sourceY, targetX, targetY, data } = props;
  const x = data?.detourX;
  if (x === undefined || x < Math.max(sourceX, targetX) + CLEARANCE || targetY < sourceY + 2 * CLEARANCE) {
    return <BaseEdge path={getBezierPath(props)[0]} />;
  }
  const path = [
    `M ${sourceX} ${sourceY} q 0 ${RADIUS} ${RADIUS} ${RADIUS}`,
    `H ${x - RADIUS} q ${RADIUS} 0 ${RADIUS} ${RADIUS}`,
    `V ${targetY - CLEARANCE} q 0 ${RADIUS} ${-RADIUS} ${RADIUS}`,
    `H ${targetX + RADIUS} q ${-RADIUS} 0 ${-RADIUS} ${RADIUS}`,
  ];
  return <BaseEdge path={path.join(" ")} />;
}
