import { Plus, X } from "lucide-react";
import { useState } from "react";

import { Button, Dialog, Field, formatTime, IconButton, Input, Row, Select, Stack } from "../../ui";
import { allChoices, findChoice, unlistedLabel } from "./choices";
import type { Choices } from "./types";

interface ModelBarProps {
  models: string[];
  choices: Choices;
  onChange: (models: string[]) => void;
  /** Asks for the name of a column's model. */
  onName: (column: number) => void;
}

/** One selector per column, and the buttons that add and remove columns. */
export function ModelBar({ models, choices, onChange, onName }: ModelBarProps) {
  function addColumn() {
    const bases = models.map((name) => findChoice(choices, name)?.base);
    const next = [...bases, ...allChoices(choices).map(({ name }) => name)].find(
      (name) => name && !models.includes(name),
    );
    if (next) onChange([...models, next]);
    else onName(models.length);
  }

  return (
    <div className="chat-models">
      {models.map((model, column) => (
        <div key={column} className="chat-model">
          <Select
            aria-label={`Model ${column + 1}`}
            value={model}
            onChange={({ target }) => (target.value ? onChange(models.with(column, target.value)) : onName(column))}
          >
            {!findChoice(choices, model) && <option value={model}>{unlistedLabel(model)}</option>}
            {choices.groups.map((group) => (
              <optgroup
                key={group.models[0]?.name}
                label={group.created_at_ms ? `${group.label} · ${formatTime(group.created_at_ms)}` : group.label}
              >
                {group.models.map(({ name, label, kind }) => (
                  <option key={name} value={name}>
                    {kind === "base" ? `Base: ${label}` : label}
                  </option>
                ))}
              </optgroup>
            ))}
            <option value="">Another model…</option>
          </Select>
          {models.length > 1 && (
            <IconButton
              icon={X}
              label={`Remove model ${column + 1}`}
              onClick={() => onChange(models.toSpliced(column, 1))}
            />
          )}
          {column === models.length - 1 && models.length < choices.columns_max && (
            <IconButton icon={Plus} label="Compare with another model" onClick={addColumn} />
          )}
        </div>
      ))}
    </div>
  );
}

export function NameDialog({ onChoose, onClose }: { onChoose: (name: string) => void; onClose: () => void }) {
  const [name, setName] = useState("");
  return (
    <Dialog open title="Another model" onClose={onClose}>
      <form
        onSubmit={(event) => {
          event.preventDefault();
          onChoose(name.trim());
          onClose();
        }}
      >
        <Stack>
          <Field
            label="Model name"
            help="A model on Hugging Face, which a node of your group downloads at no charge, or the id of a job."
          >
            <Input
              autoFocus
              spellCheck={false}
              autoCapitalize="none"
              placeholder="HuggingFaceTB/SmolLM2-135M-Instruct"
              value={name}
              onChange={({ target }) => setName(target.value)}
            />
          </Field>
          <Row justify="end">
            <Button type="submit" variant="primary" disabled={!name.trim()}>
              Use this model
            </Button>
          </Row>
        </Stack>
      </form>
    </Dialog>
  );
}
