/** Uploads a dropped or chosen file, or picks an earlier upload. The value is a file's id or another source's name. */

import { FileText, Trash2, Upload, X } from "lucide-react";
import { type DragEvent, type ReactNode, useEffect, useRef, useState } from "react";

import { api, type Schemas, useResource } from "../api";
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
import { isFolder, useUpload } from "./useUpload";
import "./forms.css";

export type StoredFile = Schemas["File"];

interface Props {
  label: string;
  hint?: ReactNode;
  purpose: "fine-tune" | "training";
  value: string | undefined;
  /** The zone stays busy until a returned promise is settled. */
  onChange: (fileId: string | undefined) => unknown;
  error?: string;
  /** Further buttons for the empty state. */
  actions?: ReactNode;
}

/** Lists the uploads of all purposes, since a file may have come from another screen. */
function useUploads(value: string | undefined) {
  const files = useResource("/v1/files");
  const { reload } = files;
  useEffect(() => {
    if (value) reload();
  }, [value, reload]);
  return { uploads: files.data?.data ?? [], reload };
}

export function FileDrop({ label, hint, purpose, value, onChange, error, actions }: Props) {
  const { uploads, reload } = useUploads(value);
  const input = useRef<HTMLInputElement>(null);
  const [isDragging, setDragging] = useState(false);
  const sending = useUpload(purpose, onChange);

  function onDrag(event: DragEvent) {
    event.preventDefault();
    setDragging(event.type === "dragover");
    if (event.type === "drop") sending.send([...event.dataTransfer.files], isFolder(event.dataTransfer));
  }

  const file = uploads.find(({ id }) => id === value);
  const earlierUploads = uploads.filter((upload) => upload.purpose === purpose);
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
            sending.send([...(event.target.files ?? [])]);
            event.target.value = ""; // The same file can be chosen again once it has been corrected.
          }}
        />
        <Icon aria-hidden className="forms-drop-icon" />
        <div className="forms-drop-text" role="status">
          {sending.busy ? (
            <>
              <strong>{sending.status}</strong>
              <Progress label="Upload" value={sending.fraction} />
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
      {error && <Notice tone="bad">{error}</Notice>}
      {!value && earlierUploads.length > 0 && (
        <EarlierUploads uploads={earlierUploads} onChoose={sending.choose} onDeleted={reload} />
      )}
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
