import { getViewportForBounds, useReactFlow, useViewportStore } from "@xyflow/react";
import { useEffect, useEffectEvent } from "react";
import { NODE_HEIGHT, NODE_WIDTH, positionOf, ROW_HEIGHT } from "./layout";
import { INPUT, type Model } from "./types";

const READABLE_ZOOM = 0.7;
const MARGIN = 24;

/** A request to show one node, or the whole graph. Each new object moves the view once. */
export interface CameraTarget {
  id?: string;
}

/** Moves the view to `target`. A graph that would be unreadable as a whole is shown from its input. */
export function useCamera(model: Model, target: CameraTarget) {
  const flow = useReactFlow();
  const width = useViewportStore((state) => state.width);
  const height = useViewportStore((state) => state.height);

  const show = useEffectEvent(({ id }: CameraTarget) => {
    const [x, y] = positionOf(model, id ?? INPUT);
    const view = flow.getViewport();
    const left = x * view.zoom + view.x;
    const top = y * view.zoom + view.y;
    const fitsWidth = left >= 0 && left + NODE_WIDTH * view.zoom <= width;
    if (id && fitsWidth && top >= 0 && top + (ROW_HEIGHT + NODE_HEIGHT) * view.zoom <= height) return;
    const overview = getViewportForBounds(boundsOf(model), width, height, 0, 1, `${MARGIN}px`);
    if (overview.zoom >= READABLE_ZOOM && model.graph.nodes.length) {
      void flow.setViewport(overview);
      return;
    }
    const zoom = id ? view.zoom : Math.max(overview.zoom, READABLE_ZOOM);
    const offset = id ? (height - NODE_HEIGHT * zoom) / 2 : MARGIN;
    void flow.setViewport({ x: width / 2 - (x + NODE_WIDTH / 2) * zoom, y: offset - y * zoom, zoom });
  });

  useEffect(() => {
    if (width && flow.viewportInitialized) show(target);
  }, [target, width, flow.viewportInitialized]);
}

function boundsOf(model: Model) {
  const lefts = Object.values(model.positions).map((point) => point[0]);
  const tops = Object.values(model.positions).map((point) => point[1]);
  const x = Math.min(...lefts);
  const y = Math.min(...tops);
  return { x, y, width: Math.max(...lefts) - x + NODE_WIDTH, height: Math.max(...tops) - y + NODE_HEIGHT };
}
