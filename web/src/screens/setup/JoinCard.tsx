import { useState } from "react";

import { api, useAction, usePostResource } from "../../api";
import { Button, Card, CodeBlock, ErrorNotice, Field, Input, Row, Stack, TextArea } from "../../ui";
import type { SetupProps } from "./useSetup";

const INVITE_MAX_BYTES = 65_536;

/** Takes an invite as a file or as text, and shows its fingerprint before anything is contacted. */
export function JoinCard({ setup, reload }: SetupProps) {
  const [invite, setInvite] = useState("");
  const [name, setName] = useState("");
  const summary = usePostResource(invite ? "/v1/studio/setup/invite" : null, { body: { invite } });
  const read = useAction(async (file: File) => {
    const bytes = new Uint8Array(await file.slice(0, INVITE_MAX_BYTES).arrayBuffer());
    setInvite(new TextDecoder(bytes[0] === 0xff ? "utf-16" : "utf-8").decode(bytes));
  });
  const join = useAction((share: boolean) =>
    api.post("/v1/studio/setup/join", { body: { invite, display_name: name.trim(), share } }).then(reload),
  );
  const isDisabled = !summary.data || join.busy || !!setup.activity;
  return (
    <Card title="Join with an invite">
      <Stack gap={3}>
        <Field label="Invite">
          <TextArea
            rows={3}
            value={invite}
            spellCheck={false}
            placeholder="Drop the file from your friend here, or paste its text"
            onChange={(event) => setInvite(event.target.value)}
            onDragOver={(event) => event.preventDefault()}
            onDrop={(event) => {
              const file = event.dataTransfer.files[0];
              if (!file) return;
              event.preventDefault();
              read.run(file);
            }}
          />
        </Field>
        {summary.data && (
          <>
            <p>
              This invites you to “<bdi>{summary.data.name}</bdi>”. Compare the fingerprint with your friend's by
              another channel: a forged invite has a different one.
            </p>
            <CodeBlock text={summary.data.fingerprint} label="Fingerprint" />
            <Field label="Your name in the group" help="The default is this machine's name.">
              <Input value={name} onChange={(event) => setName(event.target.value)} />
            </Field>
          </>
        )}
        <ErrorNotice error={read.error ?? summary.error ?? join.error} />
        <Row>
          <Button variant="primary" disabled={isDisabled} onClick={() => join.run(false)}>
            Join
          </Button>
          <Button disabled={isDisabled || !setup.is_linux} onClick={() => join.run(true)}>
            Join and share this GPU
          </Button>
        </Row>
        <p className="muted small">
          You train on the members' GPUs, and may close your laptop once a run is training. If you share, their jobs
          also run here, until you stop that under Group.
        </p>
      </Stack>
    </Card>
  );
}
