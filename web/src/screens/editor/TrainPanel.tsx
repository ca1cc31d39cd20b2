import { useAction, useResource } from "../../api";
import { FileDrop } from "../../forms/FileDrop";
import { QuotePanel } from "../../forms/QuotePanel";
import { SchemaForm } from "../../forms/SchemaForm";
import { fileOf } from "../../forms/sources";
import { useQuote } from "../../forms/useQuote";
import { Button, ErrorNotice, Field, Notice, Select, Stack } from "../../ui";
import { DataView } from "./DataView";
import { exampleSettings } from "./documents";
import { setData, setFile, updateGraph } from "./edits";
import type { Catalogue, Edit, Graph, Model } from "./types";
import { useData } from "./useData";
import { formatShape, formatValue } from "./values";

const FIRST_SETTINGS = ["epochs", "learning_rate"];
const HIDDEN_SETTINGS = ["model_definition", "dataset_uri"];

interface Props {
  catalogue: Catalogue;
  model: Model;
  /** The graph to train, once the server has found the current drawing valid. */
  validGraph: Graph | undefined;
  edit: Edit;
}

/** Chooses data and settings, shows the quote, and starts the run. */
export function TrainPanel({ catalogue, model, validGraph, edit }: Props) {
  const source = formatValue(model.settings.dataset_uri);
  const fileId = /^file-[0-9a-f]+$/.exec(fileOf(source))?.[0];
  const { data: file } = useResource(fileId ? "/v1/files/{name}" : null, { name: fileId ?? "" });
  const example = catalogue.examples.find(({ name, file_bytes }) =>
    file_bytes === null ? name === source : name === file?.filename && file_bytes === file.bytes,
  );
  const isOtherSource = source !== "" && !fileId && !example;
  const needsUpload = isOtherSource && !source.includes("://");
  const hasOtherInput = example && describeInput(example.input) !== describeInput(model.graph.input);
  const followsData = source !== "" && !needsUpload && model.settings.auto_preprocess === true;
  const data = useData(catalogue, model, followsData, edit);
  const awaitsData = followsData && (data.loading || Boolean(data.data?.problem));
  const isReady = Boolean(validGraph && source && !needsUpload && !awaitsData);
  const runName = [formatValue(model.settings.target), example?.title ?? file?.filename].filter(Boolean).join(" from ");
  const quote = useQuote(
    "graph",
    { run_name: runName || undefined, ...model.settings, model_definition: validGraph },
    isReady,
  );
  const chooseExample = useAction(async (name: string) => {
    const settings = name ? await exampleSettings(name) : {};
    edit((current) => setData(current, settings));
  });

  function chooseFile(id: string | undefined) {
    edit((current) =>
      // An opened job file already has the settings for the data that it names.
      needsUpload
        ? { ...current, settings: { ...current.settings, dataset_uri: id && id + source.slice(fileOf(source).length) } }
        : setFile(current, id),
    );
  }

  return (
    <Stack gap={4}>
      <Field label="Data" help={example?.description}>
        <Select value={example?.name ?? ""} onChange={(event) => chooseExample.run(event.target.value)}>
          <option value="">Your own file</option>
          {catalogue.examples.map(({ name, title }) => (
            <option key={name} value={name}>{`${title} (example)`}</option>
          ))}
        </Select>
      </Field>
      <ErrorNotice error={chooseExample.error} />
      {hasOtherInput && !followsData && (
        <Notice
          tone="warn"
          actions={
            <Button size="small" onClick={() => edit((current) => updateGraph(current, { input: example.input }))}>
              Change the input
            </Button>
          }
        >
          This data needs an input of {describeInput(example.input)}.
        </Notice>
      )}
      {isOtherSource && (
        <Notice tone={needsUpload ? "warn" : "neutral"}>
          This job trains on {source}. {needsUpload && "Upload that file here."}
        </Notice>
      )}
      {!example && (
        <FileDrop
          label="Training data"
          hint="A table (CSV, Excel, Parquet, or columns in a text file), a ZIP with a folder of images per class, arrays x and y (NPZ), or plain text"
          purpose="training"
          value={fileId}
          onChange={chooseFile}
          error={quote.errors.dataset_uri}
        />
      )}
      {followsData && <DataView key={fileOf(source)} catalogue={catalogue} model={model} resource={data} edit={edit} />}
      <SchemaForm
        kind="graph"
        values={model.settings}
        onChange={(settings) => edit((current) => ({ ...current, settings }), "settings")}
        first={source && !example && !followsData ? ["auto_preprocess", "target", ...FIRST_SETTINGS] : FIRST_SETTINGS}
        hidden={HIDDEN_SETTINGS}
        errors={quote.errors}
      />
      <QuotePanel
        quote={quote}
        missing={
          awaitsData
            ? "The quote follows once the data can be used."
            : validGraph
              ? "Choose data to see the quote."
              : "Complete the graph to see the quote."
        }
      />
    </Stack>
  );
}

function describeInput({ shape, dtype }: Graph["input"]): string {
  return `shape ${formatShape(shape)} (${formatValue(dtype)})`;
}
