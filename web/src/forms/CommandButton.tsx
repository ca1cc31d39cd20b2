/** Copies the command that orders the same run, and shows it with the files that it needs. */

import { Download, Terminal } from "lucide-react";
import { useState } from "react";

import { api, download, saveText, type Schemas, urlOf, useAction } from "../api";
import { Button, CodeBlock, Dialog, ErrorNotice, Row, Stack } from "../ui";
import type { Settings } from "./schema";

type Command = Schemas["RunCommand"];

async function copy(text: string): Promise<boolean> {
  try {
    await navigator.clipboard.writeText(text);
    return true;
  } catch {
    return false; // The browser may refuse, and the dialog has a button for that case.
  }
}

export function CommandButton({ body, disabled }: { body: Settings; disabled: boolean }) {
  const [command, setCommand] = useState<Command & { isCopied: boolean }>();
  const copying = useAction(async () => {
    const response = await api.post("/v1/studio/command", { input: body });
    setCommand({ ...response, isCopied: await copy(response.line) });
  });
  const saving = useAction((id: string, name: string) =>
    download(urlOf("/v1/files/{name}/content", { name: id }), name),
  );
  const texts = Object.entries(command?.files ?? {});
  const downloads = command?.downloads ?? [];
  return (
    <>
      <Button icon={Terminal} disabled={disabled} busy={copying.busy} onClick={() => copying.run()}>
        Copy as command
      </Button>
      <ErrorNotice error={copying.error} />
      <Dialog
        wide
        open={command !== undefined}
        title={command?.isCopied ? "Command copied" : "Command"}
        onClose={() => setCommand(undefined)}
      >
        <Stack gap={3}>
          <CodeBlock text={command?.line ?? ""} />
          {texts.length + downloads.length > 0 && <p>Run it in a folder that contains:</p>}
          <Row>
            {downloads.map(({ id, path, is_archive }) => (
              <Button
                key={path}
                size="small"
                icon={Download}
                onClick={() => saving.run(id, is_archive ? `${path}.zip` : path)}
              >
                {path}
              </Button>
            ))}
            {texts.map(([name, text]) => (
              <Button key={name} size="small" icon={Download} onClick={() => saveText(name, text)}>
                {name}
              </Button>
            ))}
          </Row>
          {downloads.some((file) => file.is_archive) && (
            <p className="muted">Unzip the adapter into a folder of the same name.</p>
          )}
          <ErrorNotice error={saving.error} />
        </Stack>
      </Dialog>
    </>
  );
}
