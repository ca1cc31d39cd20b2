import { useState } from "react";

import { useAction } from "../api";
import { accessError, checkAccess } from "../api/access";
import { apiKey, isKeyText } from "../api/key";
import { useStore } from "../api/store";
import { Button, Card, Field, Input, Stack } from "../ui";

function focusOnMount(input: HTMLInputElement | null): void {
  input?.focus();
}

export function SignIn() {
  const [text, setText] = useState("");
  const key = useStore(apiKey);
  const checkError = useStore(accessError);
  const signIn = useAction(async () => {
    const newKey = /cyx-[\w-]+/.exec(text)?.[0] ?? text.trim(); // The whole link works too.
    if (!isKeyText(newKey)) throw new Error("This key is not valid. A key begins with cyx-.");
    apiKey.set(newKey);
    await checkAccess();
  });
  const isRefused = key !== "" && !signIn.busy && !checkError;
  const error = signIn.error?.message ?? (isRefused && "This key is not valid. It may have been removed or replaced.");
  return (
    <Card>
      <form
        onSubmit={(event) => {
          event.preventDefault();
          signIn.run();
        }}
      >
        <Stack>
          <h1>Sign in</h1>
          <p className="muted">
            Open the link that the <code>cyxnode</code> command printed, or paste a key. Without a terminal, the studio
            and the dashboard print the name of their key file instead of a link.
          </p>
          <Field label="API key" error={error} help="This browser keeps the key until you sign out.">
            <Input
              ref={focusOnMount}
              type="password"
              placeholder="cyx-…"
              autoComplete="off"
              required
              value={text}
              onChange={(event) => {
                setText(event.target.value);
              }}
            />
          </Field>
          <Button type="submit" variant="primary" busy={signIn.busy}>
            Sign in
          </Button>
        </Stack>
      </form>
    </Card>
  );
}
