// The buyer's decisions about a job. Each of them costs money or ends work, so each asks first.

import { CircleStop } from "lucide-react";
import { useState } from "react";

import { api } from "../../api";
import { Button, Checkbox, ConfirmDialog, Notice, Prose, Stack, toast } from "../../ui";
import type { Decision } from "./types";

export function CancelButton({ noun, onConfirm }: { noun: string; onConfirm: () => Promise<unknown> }) {
  const [isOpen, setOpen] = useState(false);
  const cancel = () => onConfirm().then(() => toast("Cancellation requested"));
  return (
    <>
      <Button icon={CircleStop} onClick={() => setOpen(true)}>
        Cancel
      </Button>
      <ConfirmDialog
        danger
        open={isOpen}
        title={`Cancel this ${noun}?`}
        confirmLabel={`Cancel the ${noun}`}
        onConfirm={cancel}
        onClose={() => setOpen(false)}
      >
        You pay for the work that is done, and get its result. The rest of the price is refunded.
      </ConfirmDialog>
    </>
  );
}

export function DecisionNotice({ decision, onDecided }: { decision: Decision; onDecided: () => void }) {
  const [openChoice, setOpenChoice] = useState("");
  const [terms, setTerms] = useState({ same_workers: false, no_jury: false });
  const close = () => setOpenChoice("");
  const name = decision.job_id;
  const decide = async (request: Promise<unknown>) => {
    await request;
    toast(openChoice === "accept" ? "The work is accepted" : "The rest is offered again");
    onDecided();
  };
  const buttons = decision.choices.map((choice) => (
    <Button key={choice} onClick={() => setOpenChoice(choice)}>
      {choice === "accept" ? "Accept unverified" : "Retry"}
    </Button>
  ));
  return (
    <>
      <Notice tone="warn" title="This run is waiting" actions={buttons}>
        <Prose text={decision.cause} />
      </Notice>
      <ConfirmDialog
        open={openChoice === "accept"}
        title="Accept the work unverified?"
        confirmLabel="Accept and pay"
        onConfirm={() => decide(api.post("/v1/jobs/{name}/accept", { name }))}
        onClose={close}
      >
        You pay for all steps that wait for jurors or were refused by them. The receipt says “not verified” for those
        steps. This cannot be undone.
      </ConfirmDialog>
      <ConfirmDialog
        open={openChoice === "retry"}
        title="Offer the remaining steps again?"
        confirmLabel="Offer again"
        onConfirm={() => decide(api.post("/v1/jobs/{name}/retry", { name, body: terms }))}
        onClose={close}
      >
        <Stack gap={2}>
          <p>The run continues from its last paid checkpoint. Unpaid steps are computed again.</p>
          {decision.can_change_terms && (
            <>
              <Checkbox
                label="Admit the workers whose claims failed"
                checked={terms.same_workers}
                onChange={(event) => setTerms({ ...terms, same_workers: event.target.checked })}
              />
              <Checkbox
                label="Go on without a jury, unverified"
                checked={terms.no_jury}
                onChange={(event) => setTerms({ ...terms, no_jury: event.target.checked })}
              />
            </>
          )}
        </Stack>
      </ConfirmDialog>
    </>
  );
}
