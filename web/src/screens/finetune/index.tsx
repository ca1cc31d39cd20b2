/**
 * The Fine-tune screen. `?from=RUN` fills it with a run's settings, and `?continue=RUN` also with its adapter.
 * `?data=FILE` chooses an upload.
 */

import { RotateCcw } from "lucide-react";
import { useEffect, useEffectEvent, useState } from "react";

import { api, type ApiError, type Schemas, useDraft } from "../../api";
import { navigate, useRoute } from "../../app/router";
import { useHandedData } from "../../forms/OtherScreen";
import { QuotePanel } from "../../forms/QuotePanel";
import { capitalized, type Settings, textOf, updated, valueOf } from "../../forms/schema";
import { SchemaForm } from "../../forms/SchemaForm";
import { isUpload } from "../../forms/sources";
import { errorsByField, useQuote } from "../../forms/useQuote";
import { Button, Card, DraftStatus, ErrorNotice, LinkButton, Loading, Notice, Page, Split, Stack } from "../../ui";
import { DataCard } from "./DataCard";
import { ModelCard } from "./ModelCard";
import { type Preview, usePreview } from "./preview";
import "./finetune.css";

const FIRST_SETTINGS = ["run_name", "epochs", "learning_rate", "rank", "validation", "quantize"];

interface Draft {
  settings: Settings;
  /** Says why the whole form was replaced, and keeps the settings from before. */
  replacement?: { title: string; notes: string[]; previous: Settings };
}

type RunCopy = Schemas["RunDraft"];

type Replace = (settings: Settings, title: string, notes?: string[]) => void;

export default function Finetune() {
  const [{ settings, replacement }, setDraft, draft] = useDraft<Draft>("finetune", { settings: {} });
  const { query } = useRoute();
  const run = query.get("continue") ?? query.get("from");
  const replace: Replace = (newSettings, title, notes = []) =>
    setDraft((current) => ({ settings: newSettings, replacement: { title, notes, previous: current.settings } }));
  useHandedData((data) => {
    const newSettings = updated(settings, { data, columns: undefined, skip_invalid: undefined });
    if (!settings.data) setDraft({ settings: newSettings });
    else if (settings.data !== data) replace(newSettings, "The training data was replaced");
  });
  return (
    <Page
      title="Fine-tune"
      description="Teach a language model with your own examples, on your group's GPUs."
      actions={
        <>
          <DraftStatus draft={draft} />
          <Button
            variant="ghost"
            icon={RotateCcw}
            disabled={Object.keys(settings).length === 0}
            onClick={() => replace({}, "The form was cleared")}
          >
            Clear
          </Button>
        </>
      }
    >
      {run ? (
        <RunLoader
          key={query.toString()}
          run={run}
          continues={query.has("continue")}
          step={query.get("step")}
          onLoaded={replace}
        />
      ) : (
        <Stack gap={4}>
          {replacement && (
            <Notice
              tone="accent"
              title={replacement.title}
              actions={
                <>
                  <Button size="small" onClick={() => setDraft({ settings: replacement.previous })}>
                    Undo
                  </Button>
                  <Button size="small" variant="ghost" onClick={() => setDraft({ settings })}>
                    Dismiss
                  </Button>
                </>
              }
            >
              {replacement.notes.map((note) => (
                <p key={note}>{capitalized(note)}</p>
              ))}
            </Notice>
          )}
          <Form settings={settings} onEdit={(edit) => setDraft((current) => edited(current, edit(current.settings)))} />
        </Stack>
      )}
    </Page>
  );
}

/** Returns the draft with new settings. With another model or adapter, it no longer comes from an earlier run. */
function edited(draft: Draft, newSettings: Settings): Draft {
  // A step limit, such as the remaining steps of a continued run, would silently override the epochs.
  const hasNewEpochs = newSettings.epochs !== undefined && newSettings.epochs !== draft.settings.epochs;
  const settings = hasNewEpochs ? updated(newSettings, { max_steps: undefined }) : newSettings;
  const hasSameStart = settings.model === draft.settings.model && settings.adapter === draft.settings.adapter;
  return hasSameStart ? { ...draft, settings } : { settings };
}

/** Returns the form for the next run. A continuation is started once, so it leaves neither its adapter nor its steps. */
function withoutContinuation(settings: Settings): Settings {
  const isModelAnAdapter = /^(ft:|file-)/.test(textOf(settings.model));
  if (!settings.adapter && !isModelAnAdapter) return settings;
  const model = isModelAnAdapter ? undefined : settings.model;
  return updated(settings, { model, adapter: undefined, max_steps: undefined, run_name: undefined });
}

function RunLoader({
  run,
  continues,
  step,
  onLoaded,
}: {
  run: string;
  continues: boolean;
  step: string | null;
  onLoaded: Replace;
}) {
  const [error, setError] = useState<ApiError>();
  const open = useEffectEvent((copy: RunCopy) => {
    if (copy.kind === "graph") return navigate(`/editor?from=${encodeURIComponent(run)}`, { replace: true });
    const title = continues
      ? `Continues the adapter of ${copy.name}${step ? ` from step ${step}` : ""}`
      : `Copied from ${copy.name}`;
    onLoaded(copy.settings, title, copy.notes);
    navigate("/finetune", { replace: true });
  });
  useEffect(() => {
    const controller = new AbortController();
    const { signal } = controller;
    const body = { continues, step: valueOf(step ?? "", { type: "integer" }) };
    api.post("/v1/studio/runs/{name}/draft", { name: run, input: body, signal }).then(
      (copy) => signal.aborted || open(copy),
      (failure: ApiError) => signal.aborted || setError(failure),
    );
    return () => controller.abort();
  }, [run, continues, step]);
  if (!error) return <Loading label="Reading the run's settings" />;
  return (
    <Stack>
      <ErrorNotice error={error} />
      <div>
        <LinkButton href="#/finetune">Back to the form</LinkButton>
      </div>
    </Stack>
  );
}

/** Returns what a quote still needs, or an empty string. */
function missingText(settings: Settings, preview: Preview): string {
  const lacking = [!settings.model && "a model", !settings.data && "a file"].filter(Boolean).join(" and ");
  if (lacking) return `Choose ${lacking} to see whose GPU fits, when the run starts and how long it takes.`;
  if (preview.problem || preview.report?.problem_count) return "Correct the errors to get a quote.";
  return preview.report ? "" : "Waiting for the first examples…";
}

function Form({ settings, onEdit }: { settings: Settings; onEdit: (edit: (settings: Settings) => Settings) => void }) {
  const preview = usePreview(settings);
  const missing = missingText(settings, preview);
  const quote = useQuote("finetune", { ...settings, hold_out: true }, !missing);
  const errors = { ...errorsByField([preview.problem]), ...quote.errors };
  const validationFile = isUpload(settings.validation) ? textOf(settings.validation) : undefined;
  const change = (changes: Settings) => onEdit((current) => updated(current, changes));
  return (
    <Split aside={<QuotePanel quote={quote} missing={missing} onStarted={() => onEdit(withoutContinuation)} />}>
      <Stack gap={4}>
        <ModelCard
          model={textOf(settings.model)}
          preview={preview}
          error={errors.model}
          onChange={(model) => change({ model, revision: undefined })}
        />
        <DataCard
          settings={settings}
          validationFile={validationFile}
          preview={preview}
          errors={errors}
          onChange={change}
        />
        <Card
          title="Settings"
          description="An empty field has its default. From 100 distinct prompts on, up to a tenth are held out to test the result, unless Validation is 0. A smaller file is learnt whole."
        >
          <SchemaForm
            kind="finetune"
            values={settings}
            onChange={(values) => onEdit(() => values)}
            first={FIRST_SETTINGS}
            hidden={["model", "data", "columns", "hold_out", ...(validationFile ? ["validation"] : [])]}
            errors={errors}
          />
        </Card>
      </Stack>
    </Split>
  );
}
