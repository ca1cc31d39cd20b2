import { Download, UserPlus } from "lucide-react";
import { useState } from "react";
import { api, saveText, useAction, useResource } from "../../api";
import {
  Button,
  CodeBlock,
  ConfirmDialog,
  CopyButton,
  Dialog,
  ErrorNotice,
  Loaded,
  Notice,
  Prose,
  Row,
  Stack,
  toast,
} from "../../ui";
import type { Controls, Invite } from "./group";

const INVITE_PATH = "/v1/group/invite";
const POLL_MS = 2000;

/** Opens the network's invite with the steps for a friend, and lets the founder replace it. */
export function InviteButton({ controls: { group, reload } }: { controls: Controls }) {
  const [isOpen, setOpen] = useState(false);
  const [isReplacing, setReplacing] = useState(false);
  const [warnings, setWarnings] = useState<string[]>([]);
  const invite = useResource(isOpen ? INVITE_PATH : null, { pollMs: POLL_MS });

  async function replace() {
    const change = await api.post("/v1/group/invite/replace");
    setWarnings(change.warnings);
    reload();
    invite.reload();
    toast("The old invite is revoked");
  }

  function close() {
    setOpen(false);
    setWarnings([]);
  }

  return (
    <>
      <Button
        variant="primary"
        icon={UserPlus}
        onClick={() => {
          setOpen(true);
        }}
      >
        Invite
      </Button>
      <Dialog
        open={isOpen}
        title="Invite a friend"
        onClose={close}
        actions={
          <>
            {group.can.remove && (
              <Button
                variant="ghost"
                onClick={() => {
                  setReplacing(true);
                }}
              >
                Replace the invite…
              </Button>
            )}
            <Button onClick={close}>Done</Button>
          </>
        }
      >
        <Stack>
          {[...warnings, ...(invite.data?.warnings ?? [])].map((warning) => (
            <Notice key={warning} tone="warn">
              <Prose text={warning} />
            </Notice>
          ))}
          <Loaded resource={invite}>{(data) => <Steps invite={data} />}</Loaded>
        </Stack>
      </Dialog>
      <ConfirmDialog
        open={isReplacing}
        danger
        title="Replace the invite?"
        confirmLabel="Replace"
        onConfirm={replace}
        onClose={() => {
          setReplacing(false);
        }}
      >
        <p>Nobody can join with the old file afterwards. All enrolled members stay.</p>
      </ConfirmDialog>
    </>
  );
}

function Steps({ invite }: { invite: Invite }) {
  const save = useAction(async () => {
    // The invite on the screen may have been revoked since it was loaded.
    const current = await api.get(INVITE_PATH);
    saveText(current.file_name, current.text);
  });
  return (
    <ol className="group-steps">
      <li>
        <p>
          <strong>Send the file or its text privately.</strong> Whoever has it can join.
        </p>
        <Row>
          <Button
            variant="primary"
            icon={Download}
            busy={save.busy}
            onClick={() => {
              save.run();
            }}
          >
            Save the invite
          </Button>
          <CopyButton text={invite.text} label="Copy its text" />
        </Row>
        <ErrorNotice error={save.error} />
      </li>
      <li>
        <p>
          <strong>Your friend joins</strong> by dropping or pasting it on the studio's first screen, or in a terminal,
          either to share a GPU:
        </p>
        <CodeBlock text={invite.sell_command} label="Command to sell compute" />
        <p>or only to train and chat:</p>
        <CodeBlock text={invite.buy_command} label="Command to buy compute" />
      </li>
      <li>
        <p>
          <strong>Compare the fingerprint</strong> by another channel. A forged invite has a different one.
        </p>
        <CodeBlock text={invite.fingerprint} label="Fingerprint" />
      </li>
    </ol>
  );
}
