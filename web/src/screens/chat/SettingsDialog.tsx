import type { ApiError } from "../../api";
import { Button, Dialog, Field, Grid, Input, Select, Stack, TextArea } from "../../ui";
import type { NumberSetting, Settings } from "./types";

export const NUMBER_SETTINGS: { name: NumberSetting; label: string; help: string }[] = [
  { name: "temperature", label: "Temperature", help: "0 always takes the likeliest token." },
  { name: "max_tokens", label: "Maximum tokens", help: "Limits length and cost of a reply." },
  { name: "top_p", label: "Top-p", help: "Probability mass to sample from." },
  { name: "top_k", label: "Top-k", help: "Number of tokens to sample from." },
  { name: "repetition_penalty", label: "Repetition penalty", help: "Above 1 discourages repeats." },
  { name: "seed", label: "Seed", help: "All models get the same seed." },
];

/** Convert the typed numbers for a request. */
export function parseSettings(settings: Settings): Settings {
  const result = { ...settings };
  for (const { name } of NUMBER_SETTINGS) {
    const text = String(settings[name] ?? "").trim();
    if (!text) result[name] = null;
    else if (Number.isFinite(Number(text))) result[name] = Number(text);
  }
  return result;
}

interface SettingsProps {
  settings: Settings;
  defaults: Settings;
  error: ApiError | null;
  onChange: (settings: Settings) => void;
  onClose: () => void;
}

export function SettingsDialog({ settings, defaults, error, onChange, onClose }: SettingsProps) {
  const actions = (
    <>
      <Button variant="ghost" onClick={() => onChange({})}>
        Reset
      </Button>
      <Button variant="primary" onClick={onClose}>
        Done
      </Button>
    </>
  );
  return (
    <Dialog open title="Chat settings" onClose={onClose} actions={actions}>
      <Stack>
        <Field label="System prompt" help="If your training examples have one, use the same here.">
          <TextArea
            rows={3}
            value={settings.system ?? ""}
            onChange={({ target }) => onChange({ ...settings, system: target.value })}
          />
        </Field>
        <Grid min={190}>
          {NUMBER_SETTINGS.map(({ name, label, help }) => (
            <Field key={name} label={label} help={help} error={error?.field.endsWith(name) && error.message}>
              <Input
                inputMode="decimal"
                placeholder={String(defaults[name] ?? "Automatic")}
                value={settings[name] ?? ""}
                onChange={({ target }) => onChange({ ...settings, [name]: target.value })}
              />
            </Field>
          ))}
        </Grid>
        <Field label="Reasoning" help="For models that can think before they answer.">
          <Select
            value={String(settings.thinking ?? "")}
            onChange={({ target }) =>
              onChange({ ...settings, thinking: target.value ? target.value === "true" : null })
            }
          >
            <option value="">The model's default</option>
            <option value="true">On</option>
            <option value="false">Off</option>
          </Select>
        </Field>
      </Stack>
    </Dialog>
  );
}
