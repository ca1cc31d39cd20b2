// Sets up TanStack Query, which schedules, shares and cancels the page's reads.

import { keepPreviousData, QueryClient, useQuery } from "@tanstack/react-query";
import { useCallback, useEffect, useRef } from "react";

import { access } from "./access";
import { online } from "./client";
import { type ApiError, toApiError } from "./errors";

/** A failure is cached like a response. TanStack Query would hide a thrown error during each further attempt. */
export interface Outcome<T> {
  /** The latest response. It stays when a later poll fails, and is then stale. */
  data: T | undefined;
  error: ApiError | null;
  updatedAt: number | null;
}

export interface Resource<T> extends Outcome<T> {
  /** Whether the first response to the current request is still awaited. */
  loading: boolean;
  reload: () => void;
}

interface PolledQuery<T> {
  /** Identifies the request. Null asks nothing. */
  id: string | null;
  load: (signal: AbortSignal, earlier: T | undefined) => Promise<T>;
  /** Returns the pause before the next request, or 0 for none. It is asked again when the tab becomes visible. */
  pauseMs: (outcome: Outcome<T>) => number;
  debounceMs?: number;
  /** Show the data of the previous request until the new response arrives. */
  keepPrevious?: boolean;
}

const NO_OUTCOME = { data: undefined, error: null, updatedAt: null };

const client = new QueryClient({
  defaultOptions: {
    queries: {
      networkMode: "always", // A server on this machine answers without a network.
      gcTime: 0, // An old quote or a revoked invite must not be shown again.
      retry: false,
      refetchIntervalInBackground: true,
      structuralSharing: false, // It would compare every point of a long curve.
    },
  },
});
client.mount();

// Only a lost connection wakes the polls. Waking on recovery too would loop if just one route kept failing.
online.subscribe(() => {
  if (!online.get() && !document.hidden) client.getQueryCache().onFocus();
});

export function usePolledQuery<T>({ id, load, pauseMs, debounceMs, keepPrevious }: PolledQuery<T>): Resource<T> {
  const { workspace } = access.get();
  const shown = useRef<Outcome<T>>(NO_OUTCOME);
  const { data: outcome, isPlaceholderData } = useQuery<Outcome<T>>(
    {
      queryKey: [workspace, id],
      enabled: id !== null,
      queryFn: async ({ queryKey, signal }) => {
        const earlier = client.getQueryData<Outcome<T>>(queryKey);
        if (!earlier && debounceMs) await new Promise((resolve) => setTimeout(resolve, debounceMs));
        signal.throwIfAborted();
        try {
          return { data: await load(signal, earlier?.data), error: null, updatedAt: Date.now() };
        } catch (cause) {
          const error = toApiError(cause);
          return { ...(earlier ?? (keepPrevious && error.offline ? shown.current : NO_OUTCOME)), error };
        }
      },
      placeholderData: keepPrevious ? keepPreviousData : undefined,
      refetchInterval: ({ state }) => state.data && pauseMs(state.data),
      refetchOnWindowFocus: ({ state }) => Boolean(state.data && pauseMs(state.data)),
    },
    client,
  );
  useEffect(() => {
    shown.current = outcome ?? NO_OUTCOME;
  });
  const reload = useCallback(() => {
    const filter = { queryKey: [workspace, id] };
    // A request that is under way may have been answered before the change that calls for the reload.
    void client.cancelQueries(filter).then(() => client.invalidateQueries(filter));
  }, [workspace, id]);

  const { data, error, updatedAt } = outcome ?? NO_OUTCOME;
  const loading = id !== null && (!outcome || isPlaceholderData);
  return { data, updatedAt, error: isPlaceholderData ? null : error, loading, reload };
}
