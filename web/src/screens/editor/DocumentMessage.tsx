import { X } from "lucide-react";
import { openData } from "../../forms/OtherScreen";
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
  const source = note?.guessedSource;
  const finetuneButton = source && (
    <Button size="small" onClick={() => openData("finetune", source)}>
      Fine-tune instead
    </Button>
  );
  return (
    <div className="editor-message">
      <ErrorNotice error={error} />
      {note && (
        <Notice tone="accent" actions={dataButton ?? finetuneButton}>
          <Prose text={note.text} />
        </Notice>
      )}
      <IconButton size="small" icon={X} label="Dismiss" onClick={dismiss} />
    </div>
  );
}
