import { useCallback, useRef, useState } from "react";

import { type ApiError, toApiError } from "./errors";

export interface Action<Args extends unknown[]> {
  run: (...args: Args) => void;
  busy: boolean;
  error: ApiError | null;
  reset: () => void;
}

/** Track a change that the user starts. `run` does nothing while one is in progress, so a double click pays once. */
export function useAction<Args extends unknown[]>(perform: (...args: Args) => unknown): Action<Args> {
  const [busy, setBusy] = useState(false);
  const [error, setError] = useState<ApiError | null>(null);
  const isRunning = useRef(false);
  const reset = useCallback(() => {
    setError(null);
  }, []);

  async function run(args: Args) {
    if (isRunning.current) return;
    isRunning.current = true;
    setBusy(true);
    setError(null);
    try {
      await perform(...args);
    } catch (cause) {
      if (!(cause instanceof DOMException && cause.name === "AbortError")) setError(toApiError(cause));
    } finally {
      isRunning.current = false;
      setBusy(false);
    }
  }

  return { run: (...args) => void run(args), busy, error, reset };
}
