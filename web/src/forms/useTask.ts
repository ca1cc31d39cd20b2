/** Follows work that the server does for a form, by repeating the request until its status is no longer "working". */

import { useState } from "react";

import { type ApiError, call, type Result, usePolledQuery } from "../api";
import type { Problem } from "./schema";

const WORKING_POLL_MS = 300;
const RETRY_MS = 3000;

type TaskPath = "/v1/studio/settings" | "/v1/studio/previews" | "/v1/studio/quotes";
type TaskState = Result<"post", TaskPath>;

export interface Task<P extends TaskPath> {
  /** The response for the current body, and never for an earlier one. */
  data?: Result<"post", P>;
  /** The latest response for any body. */
  latest?: Result<"post", P>;
  /** What the server is doing, while it works. */
  phase?: string;
  problem?: Problem;
  isOffline: boolean;
  retry: () => void;
}

function newFormId(): string {
  return crypto.getRandomValues(new Uint32Array(2)).join("-");
}

/** With `refreshMs`, a result is fetched again at this interval while the page is visible. A null body asks nothing. */
export function useTask<P extends TaskPath>(path: P, input: object | null, debounceMs = 0, refreshMs = 0): Task<P> {
  const [form, setForm] = useState(newFormId);
  const {
    data: response,
    error,
    loading,
  } = usePolledQuery({
    id: input && JSON.stringify([path, form, input]),
    load: (signal) => call("post", path, { query: { form }, body: input, signal }),
    pauseMs: (outcome) => pauseAfter(outcome.data, outcome.error, refreshMs),
    debounceMs,
    keepPrevious: true,
  });
  const latest = error ? undefined : response;
  const data = loading || !input ? undefined : latest;
  const { phase, failure } = progressOf(data);
  return {
    data,
    latest,
    phase,
    problem: error?.offline ? undefined : (error ?? failure),
    isOffline: error?.offline ?? false,
    retry: () => setForm(newFormId()),
  };
}

function pauseAfter(state: TaskState | undefined, error: ApiError | null, refreshMs: number): number {
  if (error) return error.offline || error.status === 429 || error.status >= 500 ? RETRY_MS : 0;
  if (state?.status === "working") return WORKING_POLL_MS;
  return state?.status === "ready" && !document.hidden ? refreshMs : 0;
}

function progressOf(state: TaskState | undefined): { phase?: string; failure?: Problem } {
  if (state?.status === "working") return { phase: state.phase };
  return state?.status === "failed" ? { failure: state.error } : {};
}
