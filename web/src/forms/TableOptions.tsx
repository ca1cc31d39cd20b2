/** A folded form that overrules the guesses about an uploaded table: its header, its range and its spelling. */

import { useState } from "react";

import { Button, Disclosure, Field, Grid, Input, Row, Select, Stack } from "../ui";
import { type OptionName, optionsOf, useFilename, withOptions } from "./sources";

const WORKBOOK = /\.xls[xm]$/i;
const VAGUE_FILE = /\.(txt|data?)(\.\w+)?$/i;
const SEPARATED_FILE = /(\.[ct]sv(\.\w+)?|\.zip|^[^.]+)$/i;
const JSON_FILE = /\.(jsonl?|ndjson)(\.\w+)?$/i;
const TITLE = "How the file is read";

const SEPARATORS = {
  comma: "Comma",
  semicolon: "Semicolon",
  tab: "Tab",
  bar: "Vertical bar",
  spaces: "Any spaces",
  aligned: "Two or more spaces",
};
const LOCALES = {
  en: "1,234.5",
  en_US: "1,234.5 and month first",
  en_GB: "1,234.5 and day first",
  de: "1.234,5 and day first",
  fr: "1 234,5 and day first",
  de_CH: "1’234.5 and day first",
};
const ENCODINGS = {
  "utf-8": "Unicode",
  cp1252: "Western European",
  cp1250: "Central European",
  cp1251: "Cyrillic",
  cp1253: "Greek",
  cp1254: "Turkish",
  cp1257: "Baltic",
  cp932: "Japanese",
  gb18030: "Simplified Chinese",
  cp950: "Traditional Chinese",
  cp949: "Korean",
};
const FORMATS = { table: "A table", text: "Plain text" };
const HIDDEN = { include: "Include", exclude: "Exclude" };

/** Adds each choice's value to its label, since a reader's advice names the value. */
const withValues = (choices: Record<string, string>) =>
  Object.fromEntries(Object.entries(choices).map(([value, text]) => [value, `${text} (${value})`]));

interface Props {
  source: string;
  onChange: (source: string) => void;
  /** Whether the screen has its own list of a workbook's sheets. */
  listsSheets?: boolean;
  /** What the reader has objected to. The form unfolds if that points to it. */
  advice?: string;
}

export function TableOptions(props: Props) {
  const filename = useFilename(props.source);
  if (![WORKBOOK, VAGUE_FILE, SEPARATED_FILE, JSON_FILE].some((pattern) => pattern.test(filename))) return null;
  return <OptionsForm key={props.source} filename={filename} {...props} />;
}

function OptionsForm({ source, onChange, listsSheets, advice, filename }: Props & { filename: string }) {
  const givenOptions = optionsOf(source);
  const [options, setOptions] = useState(givenOptions);
  const isWorkbook = WORKBOOK.test(filename);
  const isJson = JSON_FILE.test(filename);
  const control = (name: OptionName) => ({
    value: options[name] ?? "",
    onChange: (event: { target: { value: string } }) => setOptions({ ...options, [name]: event.target.value }),
  });
  const textField = (name: OptionName, label: string, help?: string) => (
    <Field label={label} help={help}>
      <Input {...control(name)} placeholder="Automatic" />
    </Field>
  );
  const choiceField = (name: OptionName, label: string, choices: Record<string, string>) => {
    const given = givenOptions[name];
    const entries = Object.entries(given && !(given in choices) ? { ...choices, [given]: given } : choices);
    return (
      <Field label={label}>
        <Select {...control(name)}>
          <option value="">Automatic</option>
          {entries.map(([value, text]) => (
            <option key={value} value={value}>
              {text}
            </option>
          ))}
        </Select>
      </Field>
    );
  };
  const [header, rows, columns] = [options.header, options.rows, options.columns].map((text) =>
    text?.replace(/\s/g, ""),
  );
  const newSource = withOptions(source, { ...options, header, rows, columns });
  return (
    <Disclosure
      summary={TITLE}
      open={advice?.includes(TITLE) || Object.keys(givenOptions).some((name) => name !== "sheet" || !listsSheets)}
    >
      <form
        onSubmit={(event) => {
          event.preventDefault();
          onChange(newSource);
        }}
      >
        <Stack gap={3}>
          <Grid gap={3} min={150}>
            {isWorkbook && !listsSheets && textField("sheet", "Sheet")}
            {VAGUE_FILE.test(filename) && choiceField("format", "Content", FORMATS)}
            {!isJson && textField("header", "Header row", "Such as 3, 3-4 or none")}
            {!isJson && textField("rows", "Data rows", "Such as 4-120")}
            {!isJson && textField("columns", "Data columns", "Such as B-F")}
            {isWorkbook && choiceField("hidden", "Hidden rows", HIDDEN)}
            {choiceField("locale", "Numbers and dates", withValues(LOCALES))}
            {!isWorkbook && !isJson && choiceField("separator", "Separator", SEPARATORS)}
            {!isWorkbook && choiceField("encoding", "Character set", withValues(ENCODINGS))}
          </Grid>
          <Row>
            <Button type="submit" size="small" disabled={newSource === source}>
              Read again
            </Button>
          </Row>
        </Stack>
      </form>
    </Disclosure>
  );
}
