import { Copy, Download, MessageSquare, Package, Pencil, StepForward, Trash2 } from "lucide-react";
import { useState } from "react";

import { api, urlOf } from "../../api";
import { navigate } from "../../app/router";
import { Button, ConfirmDialog, Dialog, LinkButton, shortId } from "../../ui";
import { CancelButton } from "./Decisions";
import { chatLink, outputPath } from "./names";
import { DownloadButton } from "./parts";
import { usePreferences } from "./preferences";
import { RenameDialog } from "./RenameDialog";
import type { Output, Run } from "./types";

interface RunActionsProps {
  run: Run;
  node: number;
  onChange: () => void;
  onExport: (output: Output) => void;
}

function Downloads({ run: { id, result, jobs, nodes }, node }: { run: Run; node: number }) {
  return (
    <ul className="runs-downloads">
      {result && (
        <li>
          <DownloadButton path={outputPath(id, result)} filename={result.filename}>
            {result.chat_model ? "Adapter" : "Weights"}
          </DownloadButton>
          {result.chat_model ? "The LoRA adapter for PEFT, as a ZIP file." : "The trained weights, as safetensors."}
        </li>
      )}
      <li>
        <DownloadButton
          path={urlOf("/v1/studio/runs/{name}/metrics", { name: id, query: { node } })}
          filename={`${id}-metrics.csv`}
        >
          Metrics
        </DownloadButton>
        All recorded steps{nodes > 1 && ` of node ${node + 1}`}, as CSV.
      </li>
      {jobs
        .filter((job) => job.has_receipt)
        .map(({ job_id: job }) => (
          <li key={job}>
            <DownloadButton path={urlOf("/v1/jobs/{name}/receipt", { name: job })} filename={`${job}.receipt.json`}>
              Receipt
            </DownloadButton>
            The signed evidence of job {shortId(job)}.
            {(jobs.length > 1 || result?.chat_model) && (
              <>
                <DownloadButton path={urlOf("/v1/jobs/{name}/result", { name: job })} filename={`${job}.safetensors`}>
                  Job's weights
                </DownloadButton>
                The weights that belong to that receipt.
              </>
            )}
          </li>
        ))}
    </ul>
  );
}

export function RunActions({ run, node, onChange, onExport }: RunActionsProps) {
  const [dialog, setDialog] = useState("");
  const { id, actions, result } = run;
  const close = () => setDialog("");
  const [{ selected }, updatePreferences] = usePreferences();
  async function remove() {
    await api.delete("/v1/studio/runs/{name}", { name: id });
    updatePreferences({ selected: selected.filter((other) => other !== id) });
    navigate("/runs");
  }
  return (
    <>
      {actions.includes("cancel") && (
        <CancelButton
          noun="run"
          onConfirm={() => api.post("/v1/studio/runs/{name}/cancel", { name: id }).then(onChange)}
        />
      )}
      <Button icon={Pencil} onClick={() => setDialog("rename")}>
        Rename
      </Button>
      {actions.includes("delete") && (
        <Button icon={Trash2} onClick={() => setDialog("delete")}>
          Delete
        </Button>
      )}
      {actions.includes("duplicate") && (
        <LinkButton icon={Copy} href={`#/${run.kind === "graph" ? "editor" : "finetune"}?from=${id}`}>
          Duplicate
        </LinkButton>
      )}
      {result && actions.includes("continue") && (
        <LinkButton icon={StepForward} href={`#/finetune?continue=${id}`}>
          Continue
        </LinkButton>
      )}
      {(result || run.jobs.length > 0) && (
        <Button icon={Download} onClick={() => setDialog("download")}>
          Download
        </Button>
      )}
      {result && actions.includes("export") && (
        <Button icon={Package} onClick={() => onExport(result)}>
          Export
        </Button>
      )}
      {result?.chat_model && (
        <LinkButton variant="primary" icon={MessageSquare} href={chatLink(result.chat_model)}>
          Chat
        </LinkButton>
      )}
      <Dialog open={dialog === "download"} title="Download" onClose={close}>
        <Downloads run={run} node={node} />
      </Dialog>
      {dialog === "rename" && <RenameDialog run={run} onRenamed={onChange} onClose={close} />}
      <ConfirmDialog
        danger
        open={dialog === "delete"}
        title="Delete this run?"
        confirmLabel="Delete the run"
        onConfirm={remove}
        onClose={close}
      >
        Its result, checkpoints, exports and curves are deleted for good. Its receipt, your uploaded data and any output
        folder that you chose stay.
      </ConfirmDialog>
    </>
  );
}
