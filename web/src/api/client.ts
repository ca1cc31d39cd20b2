// Authenticated requests to the server of this page.

import { ApiError, parseError } from "./errors";
import { apiKey } from "./key";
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

export async function requestJson<T>(path: string, options: RequestOptions): Promise<T> {
  const response = await request(path, options);
  const text = await response.text().catch(failConnection);
  return JSON.parse(text || "null") as T;
}

type CallOptions = Pick<RequestOptions, "signal" | "keepalive">;

export const api = {
  get: <T>(path: string, options?: CallOptions) => requestJson<T>(path, { ...options }),
  post: <T>(path: string, body: unknown = {}, options?: CallOptions) => requestJson<T>(path, { body, ...options }),
  put: <T>(path: string, body: unknown, options?: CallOptions) =>
    requestJson<T>(path, { method: "PUT", body, ...options }),
  delete: <T>(path: string, options?: CallOptions) => requestJson<T>(path, { method: "DELETE", ...options }),
};
