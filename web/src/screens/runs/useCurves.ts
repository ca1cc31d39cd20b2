// Loads the whole curves of runs once, and then only the new steps of those that are active.

import { useMemo } from "react";

import { api, type ApiError, type Schemas, toApiError, usePolledQuery } from "../../api";
import { type Curve, indexAt } from "../../charts/curve";

export type Curves = Record<string, Curve>;

type CurvePage = Schemas["CurvePage"];

/** What has been loaded of one run. `page` is the latest response. */
interface Progress {
  curves: Curves;
  page?: CurvePage;
  error?: ApiError;
}

export interface RunCurves {
  byRun: Record<string, Curves>;
  isThinned: boolean;
  error: ApiError | null;
}

const POLL_MS = 1500;
const NO_POINTS: Curve = { steps: [], values: [] };

/** Drop the points whose values are not finite, for which JSON has null. */
function finitePoints({ steps, values }: Schemas["CurvePoints"]): Curve {
  if (values.every((value) => value !== null)) return { steps, values };
  return {
    steps: steps.filter((_, index) => values[index] !== null),
    values: values.filter((value) => value !== null),
  };
}

/** Replace the points from the page's first step on. */
function merged(earlier: Curves, page: CurvePage): Curves {
  const curves: Curves = {};
  for (const name of Object.keys({ ...earlier, ...page.curves })) {
    const head = earlier[name] ?? NO_POINTS;
    const tail = finitePoints(page.curves[name] ?? NO_POINTS);
    const count = indexAt(head, page.first_step);
    const steps = head.steps.slice(0, count).concat(tail.steps);
    if (steps.length) curves[name] = { steps, values: head.values.slice(0, count).concat(tail.values) };
  }
  return curves;
}

const isDue = (progress: Progress) => progress.page?.is_active !== false;

function useCurvePart(ids: string[] | null, part: "losses" | "others", node: number, revision: string) {
  async function advance(name: string, signal: AbortSignal, earlier: Progress = { curves: {} }): Promise<Progress> {
    if (!isDue(earlier)) return earlier;
    try {
      const query = { part, node, cursor: earlier.page?.cursor ?? "" };
      const page = await api.get("/v1/studio/runs/{name}/curves", { name, query, signal });
      return { page, curves: merged(earlier.curves, page) };
    } catch (cause) {
      return { ...earlier, error: toApiError(cause) };
    }
  }

  return usePolledQuery<Map<string, Progress>>({
    id: ids && JSON.stringify(["curves", ids, part, node, revision]),
    load: async (signal, earlier) => {
      const entries = (ids ?? []).map(async (id) => [id, await advance(id, signal, earlier?.get(id))] as const);
      return new Map(await Promise.all(entries));
    },
    pauseMs: ({ data }) => (!document.hidden && [...(data?.values() ?? [])].some(isDue) ? POLL_MS : 0),
    keepPrevious: true,
  });
}

/** Return null until the losses are there. They load before the other metrics. A new `revision` loads all again. */
export function useCurves(ids: string[], node = 0, revision = ""): RunCurves | null {
  const { data: losses, loading } = useCurvePart(ids, "losses", node, revision);
  const secondPart = useCurvePart(loading ? null : ids, "others", node, revision);
  const others = secondPart.loading ? undefined : secondPart.data;
  return useMemo(() => {
    if (!losses) return null;
    const parts = [...losses.values(), ...(others?.values() ?? [])];
    return {
      byRun: Object.fromEntries([...losses].map(([id, { curves }]) => [id, { ...curves, ...others?.get(id)?.curves }])),
      isThinned: parts.some(({ page }) => page?.is_thinned),
      error: parts.find(({ error }) => error)?.error ?? null,
    };
  }, [losses, others]);
}
