// Authenticated requests to the server of this page.

import { ApiError, parseError } from "./errors";
import { apiKey } from "./key";
import { type AnyArguments, fillPath, type Method, type Options, type Path, type Result } from "./routes";
import { Store, useStore } from "./store";

export interface RequestOptions {
  method?: string;
  /** Sent as JSON, unless it is a Blob or FormData. */
  body?: unknown;
  signal?: AbortSignal | undefined;
  keepalive?: boolean;
}

/** Whether the server answered the latest request. This says nothing about the network or the chain. */
export const online = new Store(true);
/** Counts the responses that refused the key. */
export const keyRefusals = new Store(0);

export const useOnline = (): boolean => useStore(online);

export function authorization(): Record<string, string> {
  return apiKey.get() ? { authorization: `Bearer ${apiKey.get()}` } : {};
}

/** Return the error for a broken connection, and note that the server is unreachable. An abort is not a failure. */
export function connectionError(cause?: unknown): Error {
  if (cause instanceof DOMException && cause.name === "AbortError") return cause;
  online.set(false);
  return new ApiError("The studio does not answer.", { offline: true });
}

export function responseError(status: number, body: string): ApiError {
  if (status === 401) keyRefusals.set(keyRefusals.get() + 1);
  return parseError(status, body);
}

function failConnection(cause: unknown): never {
  throw connectionError(cause);
}

/** Return a successful response, or throw an ApiError. */
export async function request(path: string, { body, signal, ...options }: RequestOptions = {}): Promise<Response> {
  const url = new URL(path, location.origin);
  if (url.origin !== location.origin) throw new ApiError("The studio calls only its own server.");
  const headers = authorization();
  const init: RequestInit = {
    method: body === undefined ? "GET" : "POST",
    headers,
    signal: signal ?? null,
    ...options,
  };
  if (body instanceof Blob || body instanceof FormData) {
    init.body = body;
  } else if (body !== undefined) {
    init.body = JSON.stringify(body);
    headers["content-type"] = "application/json";
  }
  const response = await fetch(url, { cache: "no-store", ...init }).catch(failConnection);
  online.set(true);
  if (!response.ok) throw responseError(response.status, await response.text().catch(failConnection));
  return response;
}

type CallOptions = Pick<RequestOptions, "signal" | "keepalive">;

/** Call a route, and return its JSON response with the type that the server declares. */
export async function call<M extends Method, P extends Path<M>>(
  method: M,
  path: P,
  options: AnyArguments & CallOptions = {},
): Promise<Result<M, P>> {
  const { signal, keepalive } = options;
  const body = options.body ?? options.input ?? (method === "post" ? {} : undefined);
  const response = await request(fillPath(path, options), { method: method.toUpperCase(), body, signal, keepalive });
  const text = await response.text().catch(failConnection);
  return JSON.parse(text || "null") as Result<M, P>;
}

function caller<M extends Method>(method: M) {
  return <P extends Path<M>>(path: P, ...[options]: Options<M, P, CallOptions>) => call(method, path, options);
}

export const api = { get: caller("get"), post: caller("post"), put: caller("put"), delete: caller("delete") };
