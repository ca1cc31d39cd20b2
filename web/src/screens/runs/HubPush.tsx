import { useState } from "react";

import { api, useAction } from "../../api";
import { HubToken } from "../../forms/HubToken";
import { Button, Card, Checkbox, CodeBlock, ErrorNotice, Field, Input, Row, Stack } from "../../ui";

/** Uploads a run's adapter to Hugging Face, and asks for a token if the hub wants one. */
export function HubPush({ id }: { id: string }) {
  const [repository, setRepository] = useState("");
  const [isPublic, setPublic] = useState(false);
  const [url, setUrl] = useState("");
  const push = useAction(async () => {
    setUrl("");
    const body = { repository: repository.trim(), public: isPublic };
    setUrl((await api.post("/v1/studio/runs/{name}/push", { name: id, body })).url);
  });
  return (
    <Card title="Hugging Face">
      <Stack gap={3}>
        <Field
          label="Repository"
          help="It gets the adapter, a model card and the receipt, which replace files of the same names. Your data stays here."
        >
          <Input placeholder="owner/name" value={repository} onChange={(event) => setRepository(event.target.value)} />
        </Field>
        <Row>
          <Button busy={push.busy} disabled={!repository} onClick={() => push.run()}>
            {isPublic ? "Push publicly" : "Push privately"}
          </Button>
          <Checkbox label="Public" checked={isPublic} onChange={(event) => setPublic(event.target.checked)} />
        </Row>
        <ErrorNotice error={push.error} />
        {push.error?.field === "token" && <HubToken onSaved={push.reset} />}
        {url && <CodeBlock text={url} label="Address of the pushed adapter" />}
      </Stack>
    </Card>
  );
}
