import { Copy, Trash2 } from "lucide-react";
import { Button, Field, Notice, Row, Select, Stack } from "../../ui";
import { duplicate, findLayer, rename, setArgument, setInputs, unusedId, updateGraph } from "./edits";
import { ArgumentField, InputFields, NameField } from "./fields";
import { type Catalogue, type Edit, type Graph, INPUT, type Report } from "./types";
import { findOperation, formatProblem, formatValue, nodeReport, sentence } from "./values";

interface Props {
  id: string;
  catalogue: Catalogue;
  graph: Graph;
  report: Report | undefined;
  edit: Edit;
  onSelect: (id: string) => void;
  onRename: (id: string, newId: string) => void;
  onRemove: (ids: string[]) => void;
}

/** Shows and edits the selected node. */
export function Inspector(props: Props) {
  const { id, catalogue, graph, report, edit, onSelect, onRename, onRemove } = props;
  if (id === INPUT) return <InputInspector {...props} />;
  const layer = findLayer(graph, id);
  const operation = findOperation(catalogue, layer?.op);
  const findings = nodeReport(report, id);
  return (
    <Stack gap={3}>
      <header>
        <h2>{operation?.name ?? "Output"}</h2>
        <p className="muted small">
          {operation?.description ??
            "What the loss compares with the targets. A classifier outputs one logit per class."}
        </p>
      </header>
      {findings?.problems
        .filter((problem) => !problem.argument)
        .map((problem) => (
          <Notice key={problem.message} tone="bad">
            {formatProblem(problem)} {sentence(problem.fix)}
          </Notice>
        ))}
      <InputFields
        id={id}
        graph={graph}
        report={report}
        maxInputs={operation?.max_inputs ?? 1}
        onChange={(inputs) => edit((model) => setInputs(model, id, inputs))}
      />
      {operation?.arguments.map((argument) => (
        <ArgumentField
          key={argument.name}
          argument={argument}
          value={layer?.args[argument.name]}
          report={findings}
          onChange={(value) => edit((model) => setArgument(model, id, argument.name, value), `${id}.${argument.name}`)}
        />
      ))}
      {layer && (
        <>
          <NameField
            id={id}
            graph={graph}
            pattern={catalogue.id_pattern}
            onRename={(newId) => {
              edit((model) => rename(model, id, newId));
              onRename(id, newId);
            }}
          />
          <Row>
            <Button
              size="small"
              icon={Copy}
              onClick={() => {
                const newId = unusedId(graph, layer.op);
                edit((model) => duplicate(model, layer, newId));
                onSelect(newId);
              }}
            >
              Duplicate
            </Button>
            <Button size="small" icon={Trash2} onClick={() => onRemove([id])}>
              Delete
            </Button>
          </Row>
        </>
      )}
    </Stack>
  );
}

function InputInspector({ graph, report, edit }: Props) {
  const findings = nodeReport(report, INPUT);
  const typeProblem = findings?.problems.find((problem) => problem.argument === "dtype");
  const dtype = formatValue(graph.input.dtype);

  function change(name: keyof Graph["input"], value: unknown) {
    edit((model) => updateGraph(model, { input: { ...model.graph.input, [name]: value ?? "" } }), `input.${name}`);
  }

  return (
    <Stack gap={3}>
      <header>
        <h2>Input</h2>
        <p className="muted small">One example of your data, without the batch dimension.</p>
      </header>
      <ArgumentField
        argument={{
          name: "shape",
          kind: "ints",
          help: "Channels, height and width of an image, or the number of features of a table.",
        }}
        value={graph.input.shape}
        report={findings}
        onChange={(value) => change("shape", value)}
      />
      <Field label="dtype" error={typeProblem && formatProblem(typeProblem)}>
        <Select value={dtype} onChange={(event) => change("dtype", event.target.value)}>
          {dtype !== "float32" && dtype !== "int64" && <option>{dtype}</option>}
          <option value="float32">float32 (numbers)</option>
          <option value="int64">int64 (tokens for an Embedding)</option>
        </Select>
      </Field>
    </Stack>
  );
}
