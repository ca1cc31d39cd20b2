import { useEffect, useEffectEvent, useRef, useState } from "react";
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
import { templateFor, withShapes, withTemplate } from "./fitting";
import { type Catalogue, CONSEQUENCE, type Edit, type GraphData, type Model, type Values } from "./types";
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
const ROLE_SETTINGS = ["target", "inputs", "categorical"];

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

const rolesText = (settings: Values) => JSON.stringify(ROLE_SETTINGS.map((name) => settings[name]));

/** Drops the roles of columns that the table no longer has. Without its target, all roles are guessed again. */
function withExistingColumns(settings: Values, columns: string[]): Values {
  if (!columns.includes(formatValue(settings.target))) return without(settings, ...ROLE_SETTINGS, "loss");
  const existing = (names: unknown) => {
    const kept = Array.isArray(names) ? columns.filter((name) => names.includes(name)) : [];
    return kept.length ? kept : undefined;
  };
  return { ...settings, inputs: existing(settings.inputs), categorical: existing(settings.categorical) };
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
  const [guessedRoles, setGuessedRoles] = useState<string>();
  const isReadAgain = useRef(false);
  if (data !== lastData) {
    setLastData(data);
    if (data) setTable(data);
    if (data?.guessed_settings.target) setGuessedRoles(rolesText(data.guessed_settings));
  }
  const keepRoles = useEffectEvent(({ columns, problem, guessed_settings: guess }: GraphData) => {
    if (!isReadAgain.current || !columns.length) return;
    isReadAgain.current = false;
    if (problem && !guess.target)
      edit((current) => ({ ...current, settings: withExistingColumns(current.settings, columns) }), CONSEQUENCE);
  });
  useEffect(() => {
    if (data) keepRoles(data);
  }, [data]);
  const change = (changes: Values) =>
    edit((current) => ({ ...current, settings: { ...current.settings, ...changes } }));

  function choose(index: number, chosenRole: Role) {
    if (!table) return;
    const isTarget = TARGETS.includes(chosenRole);
    const formerTarget: Partial<Record<Role, Role>> = isTarget ? { class: "category", number: "input" } : {};
    const roles = table.roles.map((role, place) => (place === index ? chosenRole : (formerTarget[role] ?? role)));
    setTable({ ...table, roles });
    change({ ...settingsOf({ ...table, roles }), ...(isTarget && { loss: undefined, target_markers: undefined }) });
  }

  function chooseTarget(index: number) {
    choose(index, table?.roles[index] === "input" ? "number" : "class");
  }

  /** Roles that the user has changed stay. An untouched guess is made again, since it may come from a wrong reading. */
  function readAgain(newSource: string) {
    const staleNames = rolesText(model.settings) === guessedRoles ? [...ROLE_SETTINGS, "loss"] : [];
    // The suggested epochs suit only the former rows.
    if (model.settings.epochs === table?.training_settings.epochs) staleNames.push("epochs");
    isReadAgain.current = true;
    edit((current) => ({
      ...current,
      settings: { ...without(current.settings, ...staleNames), dataset_uri: newSource },
    }));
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
      {!table?.is_images && <TableOptions listsSheets source={source} advice={data?.problem} onChange={readAgain} />}
      {table && table.target_markers.length > 0 && (
        <Field label={`In the column to predict, ${table.target_markers.slice(0, 3).join(" or ")} is`}>
          <Select
            value={formatValue(model.settings.target_markers)}
            onChange={({ target: { value } }) =>
              change({ target_markers: value || undefined, ...(value === "gap" && { skip_invalid: true }) })
            }
          >
            <option value="">A class if it is frequent</option>
            <option value="class">A class</option>
            <option value="gap">A missing value</option>
          </Select>
        </Field>
      )}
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
