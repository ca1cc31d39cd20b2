import { useCallback, useEffect, useState } from "react";

import { online, requestJson } from "./client";
import { type ApiError, toApiError } from "./errors";

export interface Resource<T> {
  /** The latest response. It stays when a later poll fails, and is then stale. */
  data: T | undefined;
  error: ApiError | null;
  /** Whether the first response to the current path and body is still awaited. */
  loading: boolean;
  updatedAt: number | null;
  reload: () => void;
}

export interface ResourceOptions {
  /** The pause between a response and the next request. */
  pollMs?: number | undefined;
  /** Makes the request a POST, which must be safe to repeat. */
  body?: unknown;
  debounceMs?: number;
  timeoutMs?: number;
  /** Show the data of the previous path or body until the new response arrives. */
  keepPrevious?: boolean;
}

type Outcome<T> = Pick<Resource<T>, "data" | "error" | "updatedAt"> & { id: string };

const NO_OUTCOME = { id: "", data: undefined, error: null, updatedAt: null };
const HIDDEN_POLL_MS = 60_000;
const RECONNECT_MS = 2000;

/** Fetch JSON from `path`, unless it is null. A request that found the server unreachable is repeated. */
export function useResource<T>(path: string | null, options: ResourceOptions = {}): Resource<T> {
  const { pollMs = 0, debounceMs = 0, timeoutMs = 0, keepPrevious = false } = options;
  const bodyText = options.body === undefined ? "" : JSON.stringify(options.body);
  const id = `${path ?? ""} ${bodyText}`;
  const [outcome, setOutcome] = useState<Outcome<T>>(NO_OUTCOME);
  const [reloads, setReloads] = useState(0);
  const reload = useCallback(() => {
    setReloads((count) => count + 1);
  }, []);

  useEffect(() => {
    if (path === null) return;
    const controller = new AbortController();
    const body: unknown = bodyText ? JSON.parse(bodyText) : undefined;
    let isPaused = false;

    const load = async () => {
      isPaused = false;
      let pauseMs = pollMs;
      const signal = AbortSignal.any([controller.signal, ...(timeoutMs ? [AbortSignal.timeout(timeoutMs)] : [])]);
      try {
        const data = await requestJson<T>(path, { body, signal });
        if (controller.signal.aborted) return;
        setOutcome({ id, data, error: null, updatedAt: Date.now() });
      } catch (cause) {
        if (controller.signal.aborted) return;
        const error = toApiError(cause);
        const keepsData = keepPrevious && error.offline;
        setOutcome((previous) => ({ ...(previous.id === id || keepsData ? previous : NO_OUTCOME), id, error }));
        if (error.offline) pauseMs = RECONNECT_MS;
      }
      if (!pauseMs) return;
      isPaused = true;
      timer = setTimeout(() => void load(), document.hidden ? Math.max(pauseMs, HIDDEN_POLL_MS) : pauseMs);
    };
    const wake = () => {
      if (!isPaused || document.hidden) return;
      clearTimeout(timer);
      void load();
    };

    let timer = setTimeout(() => void load(), debounceMs);
    document.addEventListener("visibilitychange", wake, { signal: controller.signal });
    // Only a lost connection wakes the poll. Waking on recovery too would loop if just one route kept failing.
    const unsubscribe = online.subscribe(() => {
      if (!online.get()) wake();
    });
    return () => {
      controller.abort();
      clearTimeout(timer);
      unsubscribe();
    };
  }, [id, path, bodyText, pollMs, debounceMs, timeoutMs, keepPrevious, reloads]);

  const isCurrent = outcome.id === id;
  const { data, updatedAt } = isCurrent || (keepPrevious && path !== null) ? outcome : NO_OUTCOME;
  return { data, updatedAt, error: isCurrent ? outcome.error : null, loading: path !== null && !isCurrent, reload };
}
