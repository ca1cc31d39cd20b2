import { useId, useState } from "react";

import { api, useAction } from "../../api";
import { Button, Dialog, ErrorNotice, Field, Input } from "../../ui";
import type { Run } from "./types";

export function RenameDialog({ run, onRenamed, onClose }: { run: Run; onRenamed: () => void; onClose: () => void }) {
  const formId = useId();
  const [name, setName] = useState(run.name);
  const rename = useAction(async () => {
    await api.put("/v1/studio/runs/{name}/name", { name: run.id, body: { name } });
    onRenamed();
    onClose();
  });
  const save = (
    <Button type="submit" form={formId} variant="primary" busy={rename.busy}>
      Save
    </Button>
  );
  return (
    <Dialog open title="Rename this run" actions={save} onClose={onClose}>
      <form
        id={formId}
        onSubmit={(event) => {
          event.preventDefault();
          rename.run();
        }}
      >
        <Field label="Name">
          <Input value={name} onChange={(event) => setName(event.target.value)} />
        </Field>
      </form>
      <ErrorNotice error={rename.error} />
    </Dialog>
  );
}
