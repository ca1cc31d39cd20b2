import { useState } from "react";
import type { Resource } from "../../api";
import { NoteList } from "../../forms/NoteList";
import { OtherScreen } from "../../forms/OtherScreen";
import { RoleTable } from "../../forms/RoleTable";
import { isUpload, optionsOf, withOptions } from "../../forms/sources";
import { TableOptions } from "../../forms/TableOptions";
import {
  Button,
  Checkbox,
  Disclosure,
  ErrorNotice,
  Field,
  formatCount,
  Notice,
  Progress,
  Row,
  Select,
  Stack,
} from "../../ui";
import { setData } from "./edits";
import { templateFor, withShapes, withTemplate } from "./fitting";
import type { Catalogue, Edit, GraphData, Model, Values } from "./types";
import { formatShape, formatValue, sentence, without } from "./values";

type Role = GraphData["roles"][number];

const ROLES: Record<Role, string> = {
  "": "Not used",
  input: "Input",
  category: "Category",
  class: "Target: class",
  number: "Target: number",
};
const TARGETS: Role[] = ["class", "number"];

interface Props {
  catalogue: Catalogue;
  model: Model;
  resource: Resource<GraphData>;
  edit: Edit;
}

function settingsOf({ columns, roles }: GraphData): Values {
  const namesOf = (...wanted: Role[]) => {
    const names = columns.filter((_, index) => wanted.includes(roles[index] ?? ""));
    return names.length ? names : undefined;
  };
  return {
    target: namesOf(...TARGETS)?.[0],
    inputs: namesOf("input", "category"),
    categorical: namesOf("category", "class"),
  };
}

function summaryOf(data: GraphData): string {
  const examples = formatCount(data.examples, data.is_images ? "image" : "example");
  const inputCount = data.roles.filter((role) => role === "input" || role === "category").length;
  const input =
    inputCount && !data.is_images
      ? `${examples}, with ${formatCount(inputCount, "column")} to learn from.`
      : `${examples}, each of size ${formatShape(data.input_shape)}.`;
  const target = data.columns.find((_, index) => TARGETS.includes(data.roles[index] ?? "")) ?? "the target";
  if (data.outputs === 1) return `${input} The model predicts ${target} as a number.`;
  if (!data.classes.length) return input;
  const names = data.classes.join(", ") + (data.classes.length === data.outputs ? "." : ", …");
  return `${input} The model predicts ${target} in ${formatCount(data.outputs, "class", "classes")}: ${names}`;
}

/** Shows a table's first rows with their roles, or the classes and size of images, and what follows for the model. */
export function DataView({ catalogue, model, resource, edit }: Props) {
  const { data } = resource;
  // The table stays while the server reads the file with new roles.
  const [table, setTable] = useState(data);
  const [lastData, setLastData] = useState(data);
  if (data !== lastData) {
    setLastData(data);
    if (data) setTable(data);
  }
  const change = (changes: Values) =>
    edit((current) => ({ ...current, settings: { ...current.settings, ...changes } }));

  function choose(index: number, chosenRole: Role) {
    if (!table) return;
    const isTarget = TARGETS.includes(chosenRole);
    const formerTarget: Partial<Record<Role, Role>> = isTarget ? { class: "category", number: "input" } : {};
    const roles = table.roles.map((role, place) => (place === index ? chosenRole : (formerTarget[role] ?? role)));
    setTable({ ...table, roles });
    change({ ...settingsOf({ ...table, roles }), ...(isTarget && { loss: undefined }) });
  }

  function chooseTarget(index: number) {
    choose(index, table?.roles[index] === "input" ? "number" : "class");
  }

  function readAgain(newSource: string) {
    const settings = { dataset_uri: newSource, auto_preprocess: true };
    // The suggested epochs suit only the former rows.
    const names = model.settings.epochs === table?.training_settings.epochs ? ["loss", "epochs"] : ["loss"];
    edit((current) => setData({ ...current, settings: without(current.settings, ...names) }, settings));
  }

  const differs = (other: Model) => JSON.stringify(other.graph) !== JSON.stringify(model.graph);
  const template = data && templateFor(catalogue, data);
  const source = formatValue(model.settings.dataset_uri);
  return (
    <Stack gap={3}>
      {table && table.columns.length > 0 && isUpload(source) && (
        <OtherScreen screen="finetune" source={source} isSuggested={table.holds_texts} />
      )}
      {table && table.sheets.length > 1 && (
        <Field label="Sheet" help={`Only this one of the ${table.sheets.length} sheets is read.`}>
          <Select
            value={table.sheet}
            onChange={(event) =>
              readAgain(withOptions(source, { sheet: event.target.value, locale: optionsOf(source).locale }))
            }
          >
            {table.sheets.map((sheet) => (
              <option key={sheet} value={sheet}>
                {sheet}
              </option>
            ))}
          </Select>
        </Field>
      )}
      {table && table.columns.length > 0 && (
        <Field label="Column to predict">
          <Select
            value={table.roles.findIndex((role) => TARGETS.includes(role))}
            onChange={(event) => chooseTarget(Number(event.target.value))}
          >
            <option value={-1} disabled>
              Choose a column
            </option>
            {table.columns.map((name, index) => (
              <option key={name} value={index}>
                {name}
              </option>
            ))}
          </Select>
        </Field>
      )}
      {table && table.columns.length > 0 && (
        <RoleTable table={table} labels={ROLES} onChoose={choose}>
          Check the role of each column. The model learns the target from the inputs and categories.
        </RoleTable>
      )}
      <TableOptions listsSheets source={source} onChange={readAgain} />
      {table && table.rows_without_target > 0 && (
        <Checkbox
          label={`Leave out ${formatCount(table.rows_without_target, "row")} without a target`}
          checked={model.settings.skip_invalid === true}
          onChange={(event) => change({ skip_invalid: event.target.checked || undefined })}
        />
      )}
      {resource.loading && <Progress label="Reading the data" value={null} />}
      <ErrorNotice error={resource.error} onRetry={resource.reload} />
      {data?.problem && <Notice tone="bad">{sentence(data.problem)}</Notice>}
      {data && data.warnings.length > 0 && (
        <Notice tone="warn">
          <NoteList notes={data.warnings} />
        </Notice>
      )}
      {data && (
        <Stack gap={1}>
          {!data.problem && <p>{summaryOf(data)}</p>}
          <NoteList isMuted notes={data.notes.filter((note) => !data.preparation_notes.includes(note))} />
          {data.preparation_notes.length > 0 && (
            <Disclosure summary="How the columns are prepared">
              <NoteList isMuted notes={data.preparation_notes} />
            </Disclosure>
          )}
          {!data.problem && (
            <Row>
              {differs(withShapes(model, data)) && (
                <Button size="small" onClick={() => edit((current) => withShapes(current, data))}>
                  Fit the input and output to the data
                </Button>
              )}
              {template && differs(withShapes({ ...model, graph: template.graph }, data)) && (
                <Button size="small" onClick={() => edit((current) => withTemplate(current, catalogue, data))}>
                  Replace the graph with a {template.title.toLowerCase()}
                </Button>
              )}
            </Row>
          )}
        </Stack>
      )}
    </Stack>
  );
}
