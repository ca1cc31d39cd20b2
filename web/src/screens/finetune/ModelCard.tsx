/** Chooses the base model, from the suggestions, by a search, or by its name or address. */

import { useAccess, useResource } from "../../api";
import { HubToken } from "../../forms/HubToken";
import { useFormDescription } from "../../forms/schema";
import { Badge, Button, Card, ErrorNotice, formatCount, Row, Stack } from "../../ui";
import { ModelFit, SearchResults } from "./ModelSearch";
import { NameField } from "./NameField";
import type { Preview } from "./preview";

interface Props {
  model: string;
  preview: Preview;
  error?: string;
  onChange: (model: string | undefined) => void;
}

export function ModelCard({ model, preview, error, onChange }: Props) {
  const suggestions = useFormDescription().data?.models ?? [];
  const { seesAll, isOwner } = useAccess();
  const report = preview.report;
  const name = /\b(?:huggingface|hf)\.co\/([\w.-]+\/[\w.-]+)/.exec(model)?.[1] ?? model;
  const search = useResource(isOwner && model ? "/v1/studio/hub/models" : null, { query: { search: name } });
  const results = search.data?.data ?? [];
  const chosen = results.find(({ id }) => id === name);
  const showsResults = !report && !chosen && results.length > 0;
  const needsToken = isOwner && !showsResults && /gated|private|hf auth login/.test(error ?? "");
  return (
    <Card title="Model">
      <Stack gap={3}>
        <div className="finetune-models" role="group" aria-label="Suggestions">
          {suggestions.map(({ id, title, note }) => (
            <button key={id} type="button" aria-pressed={id === model} onClick={() => id !== model && onChange(id)}>
              <strong>{title}</strong>
              <span className="muted small">{note}</span>
            </button>
          ))}
        </div>
        <NameField
          label="Base model"
          placeholder={isOwner ? "Search, or paste a name or an address" : "owner/name"}
          value={model}
          error={showsResults ? undefined : needsToken ? error?.replace("`hf auth login`", "a token below") : error}
          onChange={onChange}
          commitsWhenIdle
        />
        {showsResults && <SearchResults models={results} onChoose={onChange} />}
        {chosen && <ModelFit model={chosen} />}
        {error && !model.includes("/") && <ErrorNotice error={search.error} onRetry={search.reload} />}
        {needsToken && <HubToken onSaved={preview.retry} />}
        <div className="finetune-model-state" role="status">
          {report ? (
            <Row gap={2}>
              <Badge>{report.architecture}</Badge>
              {report.context && <Badge>{formatCount(report.context, "token")} of context</Badge>}
              <Badge tone={report.has_chat_template ? "good" : "warn"}>
                {report.has_chat_template ? "Has a chat template" : "No chat template"}
              </Badge>
            </Row>
          ) : preview.problem ? (
            error &&
            !showsResults && (
              <Button size="small" onClick={preview.retry}>
                Try again
              </Button>
            )
          ) : (
            <span className="muted small">
              {model && !preview.isOffline
                ? "Loading the tokenizer…"
                : `A language model on Hugging Face${seesAll ? ", or a local folder" : ""}.`}
            </span>
          )}
        </div>
      </Stack>
    </Card>
  );
}
