/** Chooses the base model, from the suggestions or by its name. */

import { useAccess } from "../../api";
import { useFormDescription } from "../../forms/schema";
import { Badge, Button, Card, formatCount, Row, Stack } from "../../ui";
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
  const { seesAll } = useAccess();
  const report = preview.report;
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
          placeholder="owner/name"
          value={model}
          error={error}
          onChange={onChange}
          commitsWhenIdle
        />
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
            error && (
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
