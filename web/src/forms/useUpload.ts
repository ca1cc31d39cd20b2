import { useEffect, useRef, useState } from "react";

import { upload, useAction } from "../api";
import { formatBytes } from "../ui";
import { useFormDescription } from "./schema";

export function isFolder(transfer: DataTransfer): boolean {
  return transfer.items[0]?.webkitGetAsEntry()?.isDirectory ?? false;
}

/** Uploads one file, or takes an earlier upload, and stays busy until `onStored` has dealt with its id. */
export function useUpload(purpose: "fine-tune" | "training", onStored: (fileId: string) => unknown) {
  const maxBytes = useFormDescription().data?.file_max_bytes ?? Infinity;
  const [progress, setProgress] = useState<{ status: string; fraction: number | null }>({ status: "", fraction: 0 });
  // The rest of the form may change during an upload.
  const latestOnStored = useRef(onStored);
  useEffect(() => {
    latestOnStored.current = onStored;
  });

  async function store(files: File[], hasFolder: boolean): Promise<string> {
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
    return (await upload("/v1/files", form, { onProgress })).id;
  }

  const action = useAction(async (getId: () => Promise<string> | string) => {
    const id = await getId();
    setProgress({ status: "Reading the file", fraction: null });
    await latestOnStored.current(id);
  });
  return {
    ...action,
    ...progress,
    send(files: File[], hasFolder = false) {
      if (files.length) action.run(() => store(files, hasFolder));
    },
    choose: (id: string) => action.run(() => id),
  };
}
