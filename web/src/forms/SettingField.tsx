/** The input for one setting, chosen by its schema. An empty input stands for the default. */

import { useState } from "react";

import { Field, Input, Select, TextArea } from "../ui";
import { type Property, textOf, valueOf } from "./schema";

interface Props {
  name: string;
  property: Property;
  value: unknown;
  error?: string;
  onChange: (value: unknown) => void;
}

function labelOf(value: unknown): string {
  if (typeof value === "boolean") return value ? "on" : "off";
  return textOf(value);
}

export function SettingField({ name, property, value, error, onChange }: Props) {
  // The typed text stays while it means the current value, so that "1e-4" does not turn into "0.0001".
  const [typedText, setTypedText] = useState("");
  const text = textOf(valueOf(typedText, property)) === textOf(value) ? typedText : textOf(value);
  const placeholder = property["x-placeholder"] ?? labelOf(property.default);
  const choices: unknown[] | undefined = property.type === "boolean" ? [true, false] : property.enum;
  return (
    <Field label={property.title} help={property.description} error={error}>
      {choices ? (
        <Select
          name={name}
          value={labelOf(value)}
          onChange={(event) => onChange(choices.find((choice) => labelOf(choice) === event.target.value))}
        >
          <option value="">{placeholder ? `Default (${placeholder})` : "Not set"}</option>
          {choices.map(labelOf).map((label) => (
            <option key={label}>{label}</option>
          ))}
        </Select>
      ) : property.contentMediaType ? (
        <TextArea
          name={name}
          rows={2}
          spellCheck={false}
          value={textOf(value)}
          onChange={(event) => onChange(event.target.value || undefined)}
        />
      ) : (
        <Input
          name={name}
          value={text}
          placeholder={placeholder}
          autoComplete="off"
          autoCapitalize="off"
          spellCheck={false}
          onChange={(event) => {
            setTypedText(event.target.value);
            onChange(valueOf(event.target.value, property));
          }}
        />
      )}
    </Field>
  );
}
