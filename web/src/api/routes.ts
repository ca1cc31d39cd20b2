// The types of the server's routes. `make web-typed` generates them from its OpenAPI document.

import type { components, paths } from "../../generated/api";

export type Schemas = components["schemas"];
export type Method = "get" | "post" | "put" | "delete";
export type Path<M extends Method> = keyof paths &
  { [P in keyof paths]: paths[P] extends Record<M, object> ? P : never }[keyof paths];

type Json<Message> = Message extends { content: { "application/json": infer Content } } ? Content : null;

export type Result<M extends Method, P extends keyof paths> = paths[P][M] extends { responses: infer Responses }
  ? Json<Responses[Exclude<keyof Responses, "default">]>
  : never;

/** What a request may contain. `name` fills the path's placeholder. */
export type Arguments<M extends Method, P extends keyof paths> = {
  query?: paths[P][M] extends { parameters: { query?: infer Query } } ? Query : never;
  body?: paths[P][M] extends { requestBody?: infer Body } ? Json<Body> : never;
  /** A body with values as the user has typed them. The server checks it, and explains what is wrong. */
  input?: object;
} & (P extends `${string}{name}${string}` ? { name: string } : { name?: never });

/** The last parameter of a function that takes a path. It is required if the path has a placeholder. */
export type Options<M extends Method, P extends keyof paths, More = unknown> = [P] extends [`${string}{name}${string}`]
  ? [options: Arguments<M, P> & More]
  : [options?: Arguments<M, P> & More];

/** Gives a type to fields that hold a document of another format, such as a JSON Schema or a model graph. */
export type WithDocuments<T, Fields extends { [K in keyof Fields]: K extends keyof T ? unknown : never }> = Omit<
  T,
  keyof Fields
> &
  Fields;

export interface AnyArguments {
  name?: string;
  query?: unknown;
  body?: unknown;
  input?: object;
}

export function fillPath(path: string, { name = "", query }: AnyArguments = {}): string {
  const entries = Object.entries<unknown>({ ...(query ?? {}) }).filter(([, value]) => value !== undefined);
  const search = new URLSearchParams(entries.map(([key, value]) => [key, String(value)])).toString();
  return path.replace("{name}", encodeURIComponent(name)) + (search && `?${search}`);
}

/** Return the address of a download or a stream. */
export function urlOf<P extends Path<"get">>(path: P, ...[options]: Options<"get", P>): string {
  return fillPath(path, options);
}
