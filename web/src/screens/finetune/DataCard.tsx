/** Chooses the training data and an optional validation file, and previews both. */

import { Sparkles } from "lucide-react";
import { useEffect, useEffectEvent, useRef } from "react";

import { api, useAccess, useAction } from "../../api";
import { FileDrop } from "../../forms/FileDrop";
import { openData, OtherScreen, screenFor } from "../../forms/OtherScreen";
import { fileOf, useFilename } from "../../forms/sources";
import { type Settings, textOf, useFormDescription } from "../../forms/schema";
import { TableOptions } from "../../forms/TableOptions";
import { Button, Card, CodeBlock, Disclosure, ErrorNotice, Stack } from "../../ui";
import { ColumnRoles } from "./ColumnRoles";
import { DataPreview } from "./DataPreview";
import { NameField } from "./NameField";
import { type Preview, usePreview } from "./preview";

const FORMATS =
  "Prompts and answers, chats or texts, as Excel, CSV, JSONL, Parquet, plain text or a ZIP. A table of numbers and categories opens in the model editor.";
const TEXT_FILE = /\.(jsonl?|ndjson|md|markdown)(\.\w+)?$/i;
const LAYOUTS = `{"messages": [{"role": "user", "content": "Hi"}, {"role": "assistant", "content": "Hello!"}]}
{"prompt": "Hi", "completion": "Hello!"}
{"prompt": "Hi", "chosen": "Hello!", "rejected": "Go away."}
{"text": "A document to learn from."}`;

interface Props {
  settings: Settings;
  validationFile: string | undefined;
  preview: Preview;
  errors: Record<string, string>;
  onChange: (changes: Settings) => void;
}

const adviceOf = ({ problem, report }: Preview) => (problem ?? report?.problems[0])?.fix;

export function DataCard({ settings, validationFile, preview, errors, onChange }: Props) {
  const { seesAll } = useAccess();
  const smallestModel = useFormDescription().data?.models[0]?.id;
  const data = textOf(settings.data) || undefined;
  const filename = useFilename(data);
  const holdsValues = preview.report?.holds_values ?? false;
  const validationPreview = usePreview(validationFile ? { ...settings, data: validationFile } : null);
  const setData = (source: string | undefined) =>
    onChange({ data: source, columns: undefined, skip_invalid: undefined });
  const table = preview.report?.table;
  const guessedRoles = useRef<string>(undefined);
  const isReadAgain = useRef(false);
  function setRoles(columns: string[] | undefined, isGuess = false) {
    guessedRoles.current = isGuess ? JSON.stringify(columns) : undefined;
    onChange({ columns });
  }
  /** Roles that the user has changed stay. An untouched guess is made again, since it may come from a wrong reading. */
  function readAgain(source: string) {
    isReadAgain.current = true;
    onChange({
      data: source,
      ...(JSON.stringify(settings.columns) === guessedRoles.current && { columns: undefined }),
    });
  }
  const dropLostRoles = useEffectEvent((roles: string[]) => {
    const hasLostColumn = Array.isArray(settings.columns) && roles.filter(Boolean).length < settings.columns.length;
    if (isReadAgain.current && hasLostColumn) setRoles(undefined);
    isReadAgain.current = false;
  });
  useEffect(() => {
    if (table) dropLostRoles(table.roles);
  }, [table]);
  async function chooseFile(id: string | undefined) {
    if (id && (await screenFor(id)) === "editor") openData("editor", id, { isGuess: true });
    else setData(id);
  }
  const example = useAction(async () => {
    if (!settings.model) onChange({ model: smallestModel });
    setData((await api.post("/v1/studio/example")).id);
  });
  const previewOf = (task: Preview) =>
    settings.model ? (
      <DataPreview preview={task} onSkip={(skips) => onChange({ skip_invalid: skips || undefined })} />
    ) : (
      <p className="muted">Choose a model to see how it reads this file.</p>
    );
  return (
    <Card title="Data">
      <Stack gap={3}>
        <FileDrop
          label="Training data"
          hint={FORMATS}
          purpose="fine-tune"
          value={data && fileOf(data)}
          error={errors.data}
          onChange={chooseFile}
          actions={
            <Button icon={Sparkles} busy={example.busy} onClick={() => example.run()}>
              Try the example
            </Button>
          }
        />
        <ErrorNotice error={example.error} />
        {data && filename && (holdsValues || !TEXT_FILE.test(filename)) && (
          <OtherScreen screen="editor" source={data} isSuggested={holdsValues} />
        )}
        <ColumnRoles key={data} table={table} onChange={setRoles} />
        {data && <TableOptions source={data} advice={adviceOf(preview)} onChange={readAgain} />}
        {data ? (
          previewOf(preview)
        ) : (
          <Disclosure summary="Layouts and other sources">
            <Stack gap={3}>
              <p className="muted">
                In a table, you choose each column&apos;s role. These layouts are recognized. Alpaca and ShareGPT
                records work too, as do the exports of ChatGPT, Claude and Open WebUI. Text files may be compressed.
              </p>
              <CodeBlock text={LAYOUTS} />
              <NameField
                label="Dataset address"
                help="Press Enter to load it instead of a file."
                placeholder={seesAll ? "hf://datasets/owner/name or ipfs://CID" : "ipfs://CID"}
                value=""
                onChange={setData}
              />
            </Stack>
          </Disclosure>
        )}
        {(data ?? validationFile) && (
          <Disclosure summary="Separate validation file" open={validationFile !== undefined}>
            <Stack gap={3}>
              <FileDrop
                label="Validation file"
                hint="It is evaluated during the run, and never trained on."
                purpose="fine-tune"
                value={validationFile && fileOf(validationFile)}
                error={validationFile && errors.validation}
                onChange={(id) => onChange({ validation: id })}
              />
              {validationFile && (
                <TableOptions
                  source={validationFile}
                  advice={adviceOf(validationPreview)}
                  onChange={(validation) => onChange({ validation })}
                />
              )}
              {validationFile && previewOf(validationPreview)}
            </Stack>
          </Disclosure>
        )}
      </Stack>
    </Card>
  );
}
