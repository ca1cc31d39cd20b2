/** Takes a data file that is dropped outside of every drop zone, and leads it to the screen that suits it. */

import { X } from "lucide-react";
import { useEffect, useEffectEvent } from "react";

import { openData, screenFor } from "../forms/OtherScreen";
import { isFolder, useUpload } from "../forms/useUpload";
import { IconButton, Notice, Progress } from "../ui";
import { toast } from "../ui/toast";

/** Other files, such as an invite that has missed its field, are not uploaded. */
const DATA_FILE =
  /\.(csv|tsv|txt|data?|xls[xm]?|parquet|arrow|feather|jsonl?|ndjson|md|markdown|np[yz]|zip|gz|bz2|xz|zst)$/i;

let receiver: ((fileId: string) => void) | undefined;

/** Makes the open screen receive every dropped file, whatever it holds. */
export function useDroppedData(onData: (fileId: string) => void): void {
  const receive = useEffectEvent(onData);
  useEffect(() => {
    receiver = (fileId) => receive(fileId);
    return () => {
      receiver = undefined;
    };
  }, []);
}

export function DropAnywhere() {
  const sending = useUpload("fine-tune", async (id) => {
    if (receiver) return receiver(id);
    const screen = (await screenFor(id)) ?? "finetune";
    openData(screen, id, { isGuess: screen === "editor" });
  });
  const onDrag = useEffectEvent((event: DragEvent) => {
    const transfer = event.dataTransfer;
    if (event.defaultPrevented || !transfer?.types.includes("Files")) return;
    event.preventDefault(); // The browser would leave the studio to open the file.
    if (event.type !== "drop") return;
    const files = [...transfer.files];
    if (files.every(({ name }) => DATA_FILE.test(name))) sending.send(files, isFolder(transfer));
    else toast("Drop a table, chats or texts, such as a CSV, Excel or JSONL file.");
  });
  useEffect(() => {
    const controller = new AbortController();
    for (const type of ["dragover", "drop"] as const)
      addEventListener(type, (event) => onDrag(event), { signal: controller.signal });
    return () => controller.abort();
  }, []);
  if (!sending.busy && !sending.error) return null;
  return sending.error ? (
    <Notice tone="bad" actions={<IconButton size="small" icon={X} label="Dismiss" onClick={sending.reset} />}>
      {sending.error.message}
    </Notice>
  ) : (
    <Notice title={sending.status}>
      <Progress label="Upload" value={sending.fraction} />
    </Notice>
  );
}
