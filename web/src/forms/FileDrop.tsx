/** Uploads a dropped or chosen file, or picks an earlier upload. The value is a file's id or another source's name. */

import { FileText, Trash2, Upload, X } from "lucide-react";
import { type DragEvent, type ReactNode, useEffect, useRef, useState } from "react";

import { api, type Schemas, upload, useAction, useResource } from "../api";
import {
  Button,
  ConfirmDialog,
  Disclosure,
  ErrorNotice,
  formatAgo,
  formatBytes,
  IconButton,
  Notice,
  Progress,
  Row,
  Stack,
} from "../ui";
import { useFormDescription } from "./schema";
import "./forms.css";

export type StoredFile = Schemas["File"];

interface Props {
  label: string;
  hint?: ReactNode;
  purpose: "fine-tune" | "training";
  value: string | undefined;
  onChange: (fileId: string | undefined) => void;
  error?: string;
  /** Further buttons for the empty state. */
  actions?: ReactNode;
}

function useUploads(purpose: Props["purpose"], value: string | undefined) {
  const files = useResource("/v1/files", { query: { purpose } });
  const { reload } = files;
  useEffect(() => {
    if (value) reload();
  }, [value, reload]);
  return { uploads: files.data?.data ?? [], reload };
}

export function FileDrop({ label, hint, purpose, value, onChange, error, actions }: Props) {
  const maxBytes = useFormDescription().data?.file_max_bytes ?? Infinity;
  const { uploads, reload } = useUploads(purpose, value);
  const input = useRef<HTMLInputElement>(null);
  const [isDragging, setDragging] = useState(false);
  const [refusal, setRefusal] = useState("");
  const [progress, setProgress] = useState({ name: "", fraction: 0 });
  // The rest of the form may change during an upload.
  const latestOnChange = useRef(onChange);
  useEffect(() => {
    latestOnChange.current = onChange;
  });

  useEffect(() => {
    // The browser would leave the studio to open a file that is dropped beside the zone.
    const ignoreFile = (event: globalThis.DragEvent) => {
      if (event.dataTransfer?.types.includes("Files")) event.preventDefault();
    };
    const controller = new AbortController();
    for (const type of ["dragover", "drop"] as const)
      window.addEventListener(type, ignoreFile, { signal: controller.signal });
    return () => controller.abort();
  }, []);

  const sending = useAction(async (file: File) => {
    const form = new FormData();
    form.set("purpose", purpose);
    form.set("file", file);
    const onProgress = (fraction: number) => setProgress({ name: file.name, fraction });
    onProgress(0);
    const { id } = await upload("/v1/files", form, { onProgress });
    latestOnChange.current(id);
  });

  function accept(files: FileList | null, isFolder = false) {
    const file = files?.[0];
    if (!file) return;
    if (files.length > 1 || isFolder) {
      setRefusal("Drop a single file. The command line also takes a dataset's folder.");
    } else if (file.size > maxBytes) {
      setRefusal(
        `${file.name} is larger than ${formatBytes(maxBytes)}. Compress it with gzip, or use the command line.`,
      );
    } else {
      setRefusal("");
      sending.run(file);
    }
  }

  function onDrag(event: DragEvent) {
    event.preventDefault();
    setDragging(event.type === "dragover");
    if (event.type === "drop")
      accept(event.dataTransfer.files, event.dataTransfer.items[0]?.webkitGetAsEntry()?.isDirectory);
  }

  const file = uploads.find(({ id }) => id === value);
  const Icon = value ? FileText : Upload;
  return (
    <Stack gap={3}>
      <div
        className="forms-drop"
        data-empty={!value}
        data-dragging={isDragging}
        onDragOver={onDrag}
        onDragLeave={onDrag}
        onDrop={onDrag}
      >
        <input
          ref={input}
          type="file"
          hidden
          aria-label={label}
          onChange={(event) => {
            accept(event.target.files);
            event.target.value = ""; // The same file can be chosen again once it has been corrected.
          }}
        />
        <Icon aria-hidden className="forms-drop-icon" />
        <div className="forms-drop-text" role="status">
          {sending.busy ? (
            <>
              <strong>Uploading {progress.name}</strong>
              <Progress label="Upload" value={progress.fraction} />
            </>
          ) : (
            <>
              <strong>{value ? (file?.filename ?? value) : "Drop a file here"}</strong>
              <span className="muted small">{value ? file && formatBytes(file.bytes) : hint}</span>
            </>
          )}
        </div>
        <div className="forms-drop-actions">
          <Button size={value ? "small" : undefined} busy={sending.busy} onClick={() => input.current?.click()}>
            {value ? "Replace" : "Choose a file"}
          </Button>
          {value ? <IconButton icon={X} label="Remove the file" onClick={() => onChange(undefined)} /> : actions}
        </div>
      </div>
      <ErrorNotice error={sending.error} />
      {(refusal || error) && <Notice tone="bad">{refusal || error}</Notice>}
      {!value && uploads.length > 0 && <EarlierUploads uploads={uploads} onChoose={onChange} onDeleted={reload} />}
    </Stack>
  );
}

function EarlierUploads({
  uploads,
  onChoose,
  onDeleted,
}: {
  uploads: StoredFile[];
  onChoose: (id: string) => void;
  onDeleted: () => void;
}) {
  const [fileToDelete, setFileToDelete] = useState<StoredFile>();
  return (
    <Disclosure summary={`Earlier uploads (${uploads.length})`}>
      <ul className="forms-uploads">
        {uploads.map((file) => (
          <li key={file.id}>
            <div className="forms-drop-text">
              {file.filename}
              <span className="muted small">
                {formatBytes(file.bytes)} · {formatAgo(1000 * file.created_at)}
              </span>
            </div>
            <Row gap={1}>
              <Button size="small" aria-label={`Use ${file.filename}`} onClick={() => onChoose(file.id)}>
                Use
              </Button>
              <IconButton icon={Trash2} label={`Delete ${file.filename}`} onClick={() => setFileToDelete(file)} />
            </Row>
          </li>
        ))}
      </ul>
      <ConfirmDialog
        open={fileToDelete !== undefined}
        title="Delete this upload?"
        confirmLabel="Delete"
        danger
        onClose={() => setFileToDelete(undefined)}
        onConfirm={async () => {
          if (fileToDelete) await api.delete("/v1/files/{name}", { name: fileToDelete.id });
          onDeleted();
        }}
      >
        To repeat a run that used {fileToDelete?.filename}, you will have to upload it again.
      </ConfirmDialog>
    </Disclosure>
  );
}
