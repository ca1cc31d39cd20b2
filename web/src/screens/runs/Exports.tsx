import { Trash2 } from "lucide-react";
import { useState } from "react";

import { api, urlOf } from "../../api";
import {
  Button,
  Card,
  CodeBlock,
  ConfirmDialog,
  Disclosure,
  Field,
  formatBytes,
  formatNumber,
  formatPercent,
  Input,
  Notice,
  Progress,
  Prose,
  Row,
  Select,
  Stack,
} from "../../ui";
import { dotted } from "./names";
import { DownloadButton, State } from "./parts";
import type { Export, ExportList, Output } from "./types";

type Format = Export["options"]["format"];

interface ExportDialogProps {
  runId: string;
  output: Output;
  weightTypes: ExportList["weight_types"] | undefined;
  onStarted: () => void;
  onClose: () => void;
}

export function ExportDialog({ runId, output: { step }, weightTypes, onStarted, onClose }: ExportDialogProps) {
  const [options, setOptions] = useState({ format: "merged" as Format, weight_type: "", base: "" });
  const start = () =>
    api.post("/v1/studio/runs/{name}/exports", { name: runId, body: { ...options, step } }).then(onStarted);
  return (
    <ConfirmDialog
      open
      title={step ? `Export step ${step}` : "Export the model"}
      confirmLabel="Start export"
      onConfirm={start}
      onClose={onClose}
    >
      <Stack>
        <p className="muted">
          This downloads the base model to the studio's machine and merges the adapter into it. It needs free disk space
          of three to five times the model's size.
        </p>
        <Field label="Format">
          <Select
            value={options.format}
            onChange={(event) => setOptions({ ...options, format: event.target.value as Format, weight_type: "" })}
          >
            <option value="merged">Merged folder, for transformers and vLLM</option>
            <option value="gguf">GGUF file, for Ollama and llama.cpp</option>
          </Select>
        </Field>
        <Field label="Weight type" help="The default is widened if it would round away the training.">
          <Select
            value={options.weight_type}
            onChange={(event) => setOptions({ ...options, weight_type: event.target.value })}
          >
            <option value="">
              Default ({options.format === "gguf" ? weightTypes?.gguf?.[0] : "as the base model"})
            </option>
            {weightTypes?.[options.format]?.map((type) => (
              <option key={type}>{type}</option>
            ))}
          </Select>
        </Field>
        <Disclosure summary="Use another base model">
          <Field label="Base model" help="A repository or a folder, if the adapter's own has moved.">
            <Input value={options.base} onChange={(event) => setOptions({ ...options, base: event.target.value })} />
          </Field>
        </Disclosure>
      </Stack>
    </ConfirmDialog>
  );
}

function ExportEntry({ entry, onChange }: { entry: Export; onChange: () => void }) {
  const [isRemoving, setRemoving] = useState(false);
  const { name, report, status, error } = entry;
  return (
    <Stack gap={2}>
      <Row justify="between">
        <Row>
          <strong>{entry.options.format === "gguf" ? `${name}.gguf` : `${name}/`}</strong>
          <State state={status} />
        </Row>
        <Row>
          {report && (
            <DownloadButton
              size="small"
              path={urlOf("/v1/studio/exports/{name}/content", { name: entry.id })}
              filename={`${name}.tar`}
            >
              Download ({formatBytes(entry.bytes)})
            </DownloadButton>
          )}
          <Button size="small" variant="ghost" icon={Trash2} onClick={() => setRemoving(true)}>
            Delete
          </Button>
        </Row>
      </Row>
      {status === "running" && <Progress label="Exporting" value={null} />}
      {error && (
        <Notice tone="bad">
          <Prose text={error} />
        </Notice>
      )}
      {report && (
        <>
          <p className="muted small">
            {dotted(
              report.weight_type ?? "",
              `keeps ${formatPercent(report.update_kept)} of the adapter's update`,
              !!report.rounding_noise && `rounding noise is ${formatNumber(report.rounding_noise)} times the update`,
            )}
            {(report.rounding_noise ?? 0) > 1 &&
              ". That is no fault: most of it is the base model's own rounding, and a short run has a small update."}
          </p>
          {report.notes?.map((note) => (
            <Notice key={note}>
              <Prose text={note} />
            </Notice>
          ))}
          <CodeBlock text={report.ollama_command ?? report.path} />
        </>
      )}
      <ConfirmDialog
        danger
        open={isRemoving}
        title="Delete this export?"
        confirmLabel="Delete the export"
        onConfirm={() => api.delete("/v1/studio/exports/{name}", { name: entry.id }).then(onChange)}
        onClose={() => setRemoving(false)}
      >
        It is stopped if it is still running, and its files are deleted. The adapter stays.
      </ConfirmDialog>
    </Stack>
  );
}

export function Exports({ entries, onChange }: { entries: Export[]; onChange: () => void }) {
  return (
    entries.length > 0 && (
      <Card title="Exports">
        <Stack gap={5}>
          {entries.map((entry) => (
            <ExportEntry key={entry.id} entry={entry} onChange={onChange} />
          ))}
        </Stack>
      </Card>
    )
  );
}
