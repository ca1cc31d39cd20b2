import { useState } from "react";

import { api, useAction } from "../api";
import { Button, ErrorNotice, Field, Input, Row, Stack, toast } from "../ui";

/** Asks for a Hugging Face token. It is never part of a draft, and the server never returns it. */
export function HubToken({ onSaved }: { onSaved: () => void }) {
  const [token, setToken] = useState("");
  const save = useAction(async () => {
    const { user } = await api.put("/v1/studio/hub/token", { body: { token } });
    setToken("");
    toast(`Logged in to Hugging Face as ${user}`);
    onSaved();
  });
  const remove = useAction(async () => {
    const { deleted } = await api.delete("/v1/studio/hub/token");
    toast(deleted ? "Logged out of Hugging Face" : "No token was stored");
  });
  return (
    <Stack gap={2}>
      <Field
        label="Hugging Face token"
        help="Create one in your account's settings, under Access Tokens. It replaces this machine's login, and is not shown again."
      >
        <Input type="password" autoComplete="off" value={token} onChange={(event) => setToken(event.target.value)} />
      </Field>
      <ErrorNotice error={save.error ?? remove.error} />
      <Row>
        <Button busy={save.busy} disabled={!token} onClick={() => save.run()}>
          Save the token
        </Button>
        <Button busy={remove.busy} onClick={() => remove.run()}>
          Remove the stored token
        </Button>
      </Row>
    </Stack>
  );
}
