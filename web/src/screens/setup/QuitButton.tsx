import { Power } from "lucide-react";
import { useState } from "react";

import { api } from "../../api";
import { online } from "../../api/client";
import { Store } from "../../api/store";
import { ConfirmDialog, IconButton } from "../../ui";

/** Whether this tab has stopped the studio, whose silence is then no failure. */
export const hasQuit = new Store(false);
online.subscribe(() => {
  if (online.get()) hasQuit.set(false);
});

export function QuitButton() {
  const [isOpen, setOpen] = useState(false);
  return (
    <>
      <IconButton icon={Power} label="Quit the studio" onClick={() => setOpen(true)} />
      <ConfirmDialog
        open={isOpen}
        title="Quit the studio?"
        confirmLabel="Quit"
        onConfirm={() => api.post("/v1/studio/setup/quit").then(() => hasQuit.set(true))}
        onClose={() => setOpen(false)}
      >
        Runs, chats and drafts are kept. A trial, a group or a shared GPU that you started on this page stops until you
        open the studio again.
      </ConfirmDialog>
    </>
  );
}
