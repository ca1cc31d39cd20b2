import { X } from "lucide-react";
import { Button, ErrorNotice, IconButton, Notice, Prose } from "../../ui";
import type { useDocuments } from "./useDocuments";

/** Shows how opening or saving a model went. */
export function DocumentMessage({ documents }: { documents: ReturnType<typeof useDocuments> }) {
  const { error, note, dismiss } = documents;
  if (!error && !note) return null;
  const dataButton = note?.downloadData && (
    <Button size="small" onClick={note.downloadData}>
      Download the data
    </Button>
  );
  return (
    <div className="editor-message">
      <ErrorNotice error={error} />
      {note && (
        <Notice tone="accent" actions={dataButton}>
          <Prose text={note.text} />
        </Notice>
      )}
      <IconButton size="small" icon={X} label="Dismiss" onClick={dismiss} />
    </div>
  );
}
