// Uploads and downloads. Neither holds a file in the page's memory.

import { api, authorization, connectionError, request, responseError } from "./client";
import type { Path, Result } from "./routes";

interface UploadOptions {
  onProgress?: (fraction: number) => void;
  signal?: AbortSignal;
}

const OBJECT_URL_LIFETIME_MS = 60_000;

/** Post a file and return the JSON response. This uses XMLHttpRequest, because fetch reports no upload progress. */
export async function upload<P extends Path<"post">>(
  path: P,
  body: FormData | Blob,
  options: UploadOptions = {},
): Promise<Result<"post", P>> {
  const { onProgress, signal } = options;
  signal?.throwIfAborted();
  const transfer = new XMLHttpRequest();
  transfer.open("POST", path);
  for (const [name, value] of Object.entries(authorization())) transfer.setRequestHeader(name, value);
  transfer.upload.onprogress = (event) => onProgress?.(event.total ? event.loaded / event.total : 0);
  signal?.addEventListener("abort", transfer.abort.bind(transfer));
  await new Promise((resolve) => {
    transfer.onloadend = resolve;
    transfer.send(body);
  });
  signal?.throwIfAborted();
  if (transfer.status === 0) throw connectionError();
  if (transfer.status >= 400) throw responseError(transfer.status, transfer.responseText);
  return JSON.parse(transfer.responseText) as Result<"post", P>;
}

/** Let the browser save the response of a GET route. A link cannot carry the key, so it carries a one-use ticket. */
export async function download(path: string, filename: string): Promise<void> {
  // The browser would report a refusal only as a failed download, without the reason.
  const probe = await request(path);
  await probe.body?.cancel();
  const { url } = await api.post("/v1/studio/downloads", { body: { path } });
  saveUrl(url, filename);
}

export function saveText(filename: string, text: string): void {
  const url = URL.createObjectURL(new Blob([text], { type: "application/octet-stream" }));
  saveUrl(url, filename);
  setTimeout(() => {
    URL.revokeObjectURL(url);
  }, OBJECT_URL_LIFETIME_MS);
}

function saveUrl(url: string, filename: string): void {
  const link = document.createElement("a");
  link.href = url;
  link.download = filename;
  link.click();
}
