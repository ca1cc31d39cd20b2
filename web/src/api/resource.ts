import { call } from "./client";
import { type Resource, usePolledQuery } from "./queries";
import { type AnyArguments, fillPath, type Method, type Options, type Path, type Result } from "./routes";

interface ResourceOptions {
  /** The pause between a response and the next request. */
  pollMs?: number;
  debounceMs?: number;
  timeoutMs?: number;
  keepPrevious?: boolean;
}

const HIDDEN_POLL_MS = 60_000;
const RECONNECT_MS = 2000;

function useRoute<M extends Method, P extends Path<M>>(
  method: M,
  path: P | null,
  options: AnyArguments & ResourceOptions = {},
): Resource<Result<M, P>> {
  const { pollMs = 0, timeoutMs, debounceMs, keepPrevious } = options;
  return usePolledQuery({
    id: path && JSON.stringify([method, fillPath(path, options), options.body, options.input]),
    load: (cancellation) => {
      const signal = AbortSignal.any([cancellation, ...(timeoutMs ? [AbortSignal.timeout(timeoutMs)] : [])]);
      return call(method, path!, { ...options, signal });
    },
    pauseMs: ({ error }) => {
      const pauseMs = error?.offline ? RECONNECT_MS : pollMs;
      return pauseMs && document.hidden ? Math.max(pauseMs, HIDDEN_POLL_MS) : pauseMs;
    },
    debounceMs,
    keepPrevious,
  });
}

/** Read a route, unless `path` is null. A request that found the server unreachable is repeated. */
export function useResource<P extends Path<"get">>(path: P | null, ...[options]: Options<"get", P, ResourceOptions>) {
  return useRoute("get", path, options);
}

/** Read a POST route as `useResource` does. The request must be safe to repeat. */
export function usePostResource<P extends Path<"post">>(
  path: P | null,
  ...[options]: Options<"post", P, ResourceOptions>
) {
  return useRoute("post", path, options);
}
