/** An input for a name on the hub. It reports the name on Enter or on leaving, so that half a name is not looked up. */

import { useEffect, useEffectEvent, useState } from "react";

import { Field, Input } from "../../ui";

interface Props {
  label: string;
  help?: string;
  placeholder: string;
  value: string;
  error?: string;
  /** Whether a pause in typing also reports the name. Dropping a file does not take the focus away. */
  commitsWhenIdle?: boolean;
  onChange: (name: string | undefined) => void;
}

const IDLE_MS = 1500;

export function NameField({ label, help, placeholder, value, error, onChange, commitsWhenIdle }: Props) {
  const [text, setText] = useState<string>();

  function commit() {
    if (text !== undefined && text.trim() !== value) onChange(text.trim() || undefined);
    setText(undefined);
  }

  const onIdle = useEffectEvent(commit);
  useEffect(() => {
    if (!commitsWhenIdle || text === undefined) return;
    const timer = window.setTimeout(() => onIdle(), IDLE_MS);
    return () => window.clearTimeout(timer);
  }, [text, commitsWhenIdle]);

  return (
    <Field label={label} help={help} error={error}>
      <Input
        value={text ?? value}
        placeholder={placeholder}
        autoCapitalize="off"
        spellCheck={false}
        onChange={(event) => setText(event.target.value)}
        onBlur={commit}
        onKeyDown={(event) => event.key === "Enter" && commit()}
      />
    </Field>
  );
}
