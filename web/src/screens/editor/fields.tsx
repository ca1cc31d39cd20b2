/** The inspector's form fields. */

import { ArrowUp } from "lucide-react";
import { useState } from "react";
import { Button, Checkbox, Field, IconButton, Input, Select, Stack } from "../../ui";
import { canConnect, inputsOf } from "./edits";
import { nodeIds } from "./layout";
import type { Argument, Graph, NodeReport, Report } from "./types";
import { formatProblem, formatShape, formatValue, nodeReport, parseValue } from "./values";

interface ArgumentProps {
  argument: Pick<Argument, "name" | "kind" | "help"> & Partial<Argument>;
  value: unknown;
  report: NodeReport | undefined;
  onChange: (value: unknown) => void;
}

/** Edits one argument. Left empty, it has its default or follows the input's shape. */
export function ArgumentField({ argument, value, report, onChange }: ArgumentProps) {
  const { name, kind, help } = argument;
  const [text, setText] = useState("");
  const problem = report?.problems.find((candidate) => candidate.argument === name);
  const error = problem && formatProblem(problem);
  if (kind === "bool") {
    return (
      <Stack gap={1}>
        <Checkbox
          label={name}
          checked={(value ?? argument.default) === true}
          onChange={(event) => onChange(event.target.checked)}
        />
        {(error ?? help) && <p className="muted small">{error ?? help}</p>}
      </Stack>
    );
  }
  // The typed text stays while it means the stored value, so that "0." can become "0.5".
  const isTextCurrent = JSON.stringify(parseValue(text, kind)) === JSON.stringify(value);
  const inferredText = `${formatValue(report?.inferred[name])} (follows the input)`.trim();
  return (
    <Stack gap={1}>
      <Field label={name} help={help || undefined} error={error}>
        <Input
          value={isTextCurrent ? text : formatValue(value)}
          placeholder={argument.is_inferred ? inferredText : formatValue(argument.default ?? argument.allowed)}
          title={argument.allowed}
          inputMode={kind === "int" ? "numeric" : undefined}
          autoComplete="off"
          onChange={(event) => {
            setText(event.target.value);
            onChange(parseValue(event.target.value, kind));
          }}
        />
      </Field>
      {problem && argument.is_inferred && value !== undefined && (
        <Button size="small" onClick={() => onChange(undefined)}>
          Follow the input
        </Button>
      )}
    </Stack>
  );
}

interface NameProps {
  id: string;
  graph: Graph;
  pattern: string;
  onRename: (id: string) => void;
}

/** Renames a layer on Enter, or when the field loses the focus. */
export function NameField({ id, graph, pattern, onRename }: NameProps) {
  const [entry, setEntry] = useState<{ id: string; text: string }>();
  const text = entry?.id === id ? entry.text : id;
  let error: string | undefined;
  if (!new RegExp(`^${pattern}$`).test(text))
    error = "Use up to 48 lower-case letters, digits or _, beginning with a letter.";
  else if (text !== id && nodeIds(graph).includes(text)) error = "Another node has this name.";

  function commit() {
    if (error) return;
    setEntry(undefined);
    if (text !== id) onRename(text);
  }

  return (
    <Field label="Name" error={error}>
      <Input
        value={text}
        autoCapitalize="none"
        autoComplete="off"
        spellCheck={false}
        onChange={(event) => setEntry({ id, text: event.target.value })}
        onBlur={commit}
        onKeyDown={(event) => event.key === "Enter" && commit()}
      />
    </Field>
  );
}

interface InputsProps {
  id: string;
  graph: Graph;
  report: Report | undefined;
  maxInputs: number;
  onChange: (inputs: string[]) => void;
}

/** Connects, disconnects and reorders a node's inputs without dragging. */
export function InputFields({ id, graph, report, maxInputs, onChange }: InputsProps) {
  const inputs = inputsOf(graph, id);
  const ports = inputs.length < maxInputs ? [...inputs, ""] : inputs;
  const sources = nodeIds(graph).filter((source) => canConnect(source, id) || inputs.includes(source));

  function replace(index: number, ...replacements: string[]) {
    onChange(
      [...inputs.slice(0, index), ...replacements, ...inputs.slice(index + replacements.length)].filter(Boolean),
    );
  }

  return ports.map((source, index) => (
    <div key={index} className="editor-input">
      <Field label={maxInputs > 1 || index > 0 ? `Input ${index + 1}` : "Input"}>
        <Select value={source} onChange={(event) => replace(index, event.target.value)}>
          <option value="">Not connected</option>
          {sources.map((name) => (
            <option key={name} value={name}>{`${name} (${formatShape(nodeReport(report, name)?.shape)})`}</option>
          ))}
        </Select>
      </Field>
      {index > 0 && source && (
        <IconButton
          icon={ArrowUp}
          label={`Move input ${index + 1} up`}
          onClick={() => replace(index - 1, source, inputs[index - 1] ?? "")}
        />
      )}
    </div>
  ));
}
