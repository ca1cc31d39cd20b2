import { useEffect, useRef, useState } from "react";

import { type ApiError, toApiError, upload } from "../api";
import { formatBytes } from "../ui";
import { useFormDescription } from "./schema";

export function isFolder(transfer: DataTransfer): boolean {
  return transfer.items[0]?.webkitGetAsEntry()?.isDirectory ?? false;
}

/**
 * Uploads one file, or takes an earlier upload, and stays busy until `onStored` has dealt with its id.
 * A later file replaces one that is still on its way.
 */
export function useUpload(purpose: "fine-tune" | "training", onStored: (fileId: string) => unknown) {
  const maxBytes = useFormDescription().data?.file_max_bytes ?? Infinity;
  const [progress, setProgress] = useState<{ status: string; fraction: number | null }>({ status: "", fraction: 0 });
  // The rest of the form may change during an upload.
  const latestOnStored = useRef(onStored);
  useEffect(() => {
    latestOnStored.current = onStored;
  });

  async function store(files: File[], hasFolder: boolean, signal: AbortSignal): Promise<string> {
    const [file] = files;
    if (!file || files.length > 1 || hasFolder)
      throw new Error("Drop a single file. The command line also takes a dataset's folder.");
    if (file.size > maxBytes)
      throw new Error(
        `${file.name} is larger than ${formatBytes(maxBytes)}. Compress it with gzip, or use the command line.`,
      );
    const form = new FormData();
    form.set("purpose", purpose);
    form.set("file", file);
    const onProgress = (fraction: number) => setProgress({ status: `Uploading ${file.name}`, fraction });
    onProgress(0);
    return (await upload("/v1/files", form, { onProgress, signal })).id;
  }

  const [state, setState] = useState<{ busy: boolean; error: ApiError | null }>({ busy: false, error: null });
  const latest = useRef<AbortController>(undefined);
  const delivery = useRef<Promise<unknown>>(undefined);

  async function deliver(getId: (signal: AbortSignal) => Promise<string> | string) {
    latest.current?.abort();
    const { signal } = (latest.current = new AbortController());
    setState({ busy: true, error: null });
    let error: ApiError | null = null;
    try {
      const id = await getId(signal);
      await Promise.allSettled([delivery.current]); // An earlier file must not arrive after this one.
      signal.throwIfAborted();
      setProgress({ status: "Reading the file", fraction: null });
      await (delivery.current = Promise.resolve(latestOnStored.current(id)));
    } catch (cause) {
      error = toApiError(cause);
    }
    if (!signal.aborted) setState({ busy: false, error });
  }

  return {
    ...state,
    ...progress,
    reset: () => setState({ busy: false, error: null }),
    send(files: File[], hasFolder = false) {
      if (files.length) void deliver((signal) => store(files, hasFolder, signal));
    },
    choose: (id: string) => void deliver(() => id),
  };
}
