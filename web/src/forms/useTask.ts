/** Follows work that the server does for a form, by repeating the request until its status is no longer "working". */

import { useEffect, useState } from "react";

import { api, ApiError } from "../api";
import type { Problem } from "./schema";

const WORKING_POLL_MS = 300;
const RETRY_MS = 3000;

export interface TaskState {
  status: "working" | "ready" | "failed";
  phase?: string;
  error?: Problem;
}

export interface Task<T> {
  /** The response for the current body, and never for an earlier one. */
  data?: T;
  /** The latest response for any body. */
  latest?: T;
  problem?: Problem;
  isOffline: boolean;
  retry: () => void;
}

interface Outcome<T> {
  request?: string;
  latest?: T;
  error?: ApiError;
}

function newFormId(): string {
  return crypto.getRandomValues(new Uint32Array(2)).join("-");
}

/** With `refreshMs`, a result is fetched again at this interval while the page is visible. A null body asks nothing. */
export function useTask<T extends TaskState>(
  path: string,
  body: object | null,
  debounceMs = 0,
  refreshMs = 0,
): Task<T> {
  const [form, setForm] = useState(newFormId);
  const [outcome, setOutcome] = useState<Outcome<T>>({});
  const request = body && JSON.stringify([`${path}?form=${form}`, body]);

  useEffect(() => {
    if (request === null) return;
    const [url, json] = JSON.parse(request) as [string, object];
    const controller = new AbortController();
    const { signal } = controller;
    let timer = 0;
    const schedule = (action: () => unknown, delayMs: number) => (timer = window.setTimeout(action, delayMs));
    const refresh = () => (document.hidden ? schedule(refresh, WORKING_POLL_MS) : poll());
    const poll = async (): Promise<void> => {
      try {
        const latest = await api.post<T>(url, json, { signal });
        if (signal.aborted) return;
        setOutcome({ request, latest });
        if (latest.status === "working") schedule(poll, WORKING_POLL_MS);
        else if (latest.status === "ready" && refreshMs) schedule(refresh, refreshMs);
      } catch (error) {
        if (signal.aborted) return;
        if (!(error instanceof ApiError)) throw error;
        setOutcome({ request, error });
        if (error.offline || error.status === 429 || error.status >= 500) schedule(poll, RETRY_MS);
      }
    };
    schedule(poll, debounceMs);
    return () => {
      controller.abort();
      window.clearTimeout(timer);
    };
  }, [request, debounceMs, refreshMs]);

  const { latest: data, error }: Outcome<T> = outcome.request === request ? outcome : {};
  return {
    data,
    latest: outcome.latest,
    problem: error?.offline ? undefined : (error ?? data?.error),
    isOffline: error?.offline ?? false,
    retry: () => setForm(newFormId()),
  };
}
