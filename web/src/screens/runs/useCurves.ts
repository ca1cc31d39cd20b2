// Loads the whole curves of runs once, and then only the new steps of those that are active.

import { useEffect, useState } from "react";

import { api, type ApiError, toApiError } from "../../api";
import { type Curve, indexAt } from "../../charts/curve";
import { runPath } from "./names";

export type Curves = Record<string, Curve>;

interface CurvePage {
  curves: Curves;
  first_step: number;
  cursor: string;
  is_active: boolean;
  is_thinned: boolean;
}

export interface RunCurves {
  byRun: Record<string, Curves>;
  isThinned: boolean;
  error: ApiError | null;
}

const POLL_MS = 1500;
const NO_POINTS: Curve = { steps: [], values: [] };

/** Drop the points whose values are not finite, for which JSON has null. */
function finitePoints(curve: Curve): Curve {
  const { steps, values } = curve;
  if (!(values as unknown[]).includes(null)) return curve;
  return { steps: steps.filter((_, index) => Number.isFinite(values[index])), values: values.filter(Number.isFinite) };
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

/** Return null until the losses are there. They load before the other metrics. A new `revision` loads all again. */
export function useCurves(ids: string[], node = 0, revision = ""): RunCurves | null {
  const [result, setResult] = useState<RunCurves | null>(null);
  const idsText = ids.join("/");

  useEffect(() => {
    const controller = new AbortController();
    const { signal } = controller;
    const runIds = idsText.split("/").filter(Boolean);
    const pages = new Map<string, CurvePage>();
    const errors = new Map<string, ApiError>();
    const isDue = (id: string, part: string) => pages.get(id + part)?.is_active !== false;
    const curvesOf = (id: string) => ({ ...pages.get(`${id}losses`)?.curves, ...pages.get(`${id}others`)?.curves });
    let timer: ReturnType<typeof setTimeout> | undefined;

    async function load(id: string, part: string) {
      const earlier = pages.get(id + part);
      const query = new URLSearchParams({ part, node: String(node), cursor: earlier?.cursor ?? "" });
      try {
        const page = await api.get<CurvePage>(`${runPath(id)}/curves?${query.toString()}`, { signal });
        pages.set(id + part, { ...page, curves: merged(earlier?.curves ?? {}, page) });
        errors.delete(id + part);
      } catch (cause) {
        errors.set(id + part, toApiError(cause));
      }
    }

    async function poll() {
      for (const part of document.hidden && pages.size ? [] : ["losses", "others"]) {
        await Promise.all(runIds.filter((id) => isDue(id, part)).map((id) => load(id, part)));
        if (signal.aborted) return;
        setResult({
          byRun: Object.fromEntries(runIds.map((id) => [id, curvesOf(id)])),
          isThinned: [...pages.values()].some((page) => page.is_thinned),
          error: [...errors.values()][0] ?? null,
        });
      }
      if (runIds.some((id) => isDue(id, "losses") || isDue(id, "others")))
        timer = setTimeout(() => void poll(), POLL_MS);
    }

    void poll();
    return () => {
      controller.abort();
      clearTimeout(timer);
    };
  }, [idsText, node, revision]);

  return result;
}
