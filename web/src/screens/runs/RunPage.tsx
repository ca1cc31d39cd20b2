import { useMemo, useState } from "react";

import { api, useAccess, useAction, useResource, useShowsPrices } from "../../api";
import {
  Button,
  Card,
  Disclosure,
  ErrorNotice,
  formatCount,
  formatCyx,
  formatCyxAmount,
  formatDuration,
  formatMetric,
  formatTime,
  Grid,
  Loaded,
  Notice,
  Page,
  Progress,
  Prose,
  Row,
  Segmented,
  shortId,
  Split,
  Stack,
  Stat,
  toast,
} from "../../ui";
import { Answers } from "./Answers";
import { Checkpoints } from "./Checkpoints";
import { Claims, Verdict } from "./Claims";
import { CurvesCard } from "./CurvesCard";
import { DecisionNotice } from "./Decisions";
import { ExportDialog, Exports } from "./Exports";
import { HubPush } from "./HubPush";
import { JobFacts } from "./JobFacts";
import { chartsOfRun } from "./metrics";
import { nodeLabel, runSubtitle, runState } from "./names";
import { Events, State } from "./parts";
import { Quality, QualitySummary } from "./Quality";
import { RunActions } from "./RunActions";
import { Settings } from "./Settings";
import { TryModel } from "./TryModel";
import type { Output, Run } from "./types";
import { type Curves, useCurves } from "./useCurves";

const BACK = { href: "#/runs", label: "Runs" };
const POLL_MS = 2000;

function Summary({ run, curves, nowMs }: { run: Run; curves: Curves | undefined; nowMs: number }) {
  const showsPrices = useShowsPrices();
  const { activity, cost_micro_cyx: cost, locked_micro_cyx: locked } = run;
  const step = curves?.loss?.steps.at(-1);
  const lossStat = (label: string, values: number[] = []) => (
    <Stat
      label={label}
      value={formatMetric(values.at(-1))}
      hint={values.length > 1 && `from ${formatMetric(values[0])}`}
    />
  );
  const progress = run.nodes > 1 && step && run.steps ? step / run.steps : activity?.progress;
  return (
    <Card>
      <Stack>
        <Grid min={130}>
          <Stat
            label="Step"
            value={formatCount(step)}
            unit={run.steps && `of ${formatCount(run.steps)}`}
            hint={run.workers.length > 0 && `on ${run.workers.map(nodeLabel).join(", ")}`}
          />
          {lossStat("Last batch loss", curves?.loss?.values)}
          {!run.quality.figures.length &&
            curves?.validation_loss &&
            lossStat("Last validation loss", curves.validation_loss.values)}
          <Stat
            label="Time"
            value={formatDuration(((run.ended_at_ms ?? nowMs) - run.created_at_ms) / 1000)}
            hint={`created ${formatTime(run.created_at_ms)}`}
          />
          {showsPrices && (
            <Stat
              label="Cost"
              value={cost === null ? "unknown" : formatCyxAmount(cost)}
              unit={cost !== null && "CYX"}
              hint={locked > 0 && `${formatCyx(locked)} locked`}
            />
          )}
        </Grid>
        {run.is_active && !run.decisions.length && (
          <Stack gap={1}>
            <Progress label="Progress" value={progress ?? null} />
            <p className="muted small">
              <Prose text={activity?.detail || (run.events.at(-1)?.[1] ?? "")} />
            </p>
          </Stack>
        )}
      </Stack>
    </Card>
  );
}

function Notices({ run, onChange }: { run: Run; onChange: () => void }) {
  const follow = useAction(() => api.post("/v1/studio/runs/{name}/follow", { name: run.id }).then(onChange));
  return (
    <>
      {run.error && (
        <Notice tone="bad">
          <Prose text={run.error} />
        </Notice>
      )}
      {run.decisions.map((decision) => (
        <DecisionNotice key={decision.job_id} decision={decision} onDecided={onChange} />
      ))}
      {run.actions.includes("follow") && (
        <Notice
          actions={
            <Button busy={follow.busy} onClick={follow.run}>
              Fetch here
            </Button>
          }
        >
          {run.is_active
            ? "This job is detached, so its metrics and its result stay with its worker."
            : "The result is not on this machine."}
        </Notice>
      )}
      <ErrorNotice error={follow.error} />
      {run.warnings.map((warning) => (
        <Notice key={warning} tone="warn">
          <Prose text={warning} />
        </Notice>
      ))}
    </>
  );
}

function Notes({ notes }: { notes: string[] }) {
  return (
    notes.length > 0 && (
      <Card title="Notes">
        <ul className="runs-notes small">
          {notes.map((note) => (
            <li key={note}>
              <Prose text={note} />
            </li>
          ))}
        </ul>
      </Card>
    )
  );
}

function History({ run }: { run: Run }) {
  return (
    <Card title="Details">
      <Stack gap={2}>
        <Disclosure summary="Events">
          <Events events={run.events.length ? run.events : run.jobs.flatMap((job) => job.events)} />
        </Disclosure>
        {run.jobs.map((job) => (
          <Disclosure key={job.job_id} summary={`Job ${shortId(job.job_id)}: details and last metrics`}>
            <JobFacts job={job} money={job.money} />
          </Disclosure>
        ))}
      </Stack>
    </Card>
  );
}

export function RunPage({ id }: { id: string }) {
  const [node, setNode] = useState(0);
  const [exported, setExported] = useState<Output | null>(null);
  const resource = useResource("/v1/studio/runs/{name}", { name: id, pollMs: POLL_MS });
  const { data: run, reload, updatedAt } = resource;
  const hasExports = useAccess().isOwner && (run?.kind === "finetune" || run?.actions.includes("export"));
  const exports = useResource(hasExports ? "/v1/studio/runs/{name}/exports" : null, { name: id, pollMs: POLL_MS });
  // A run of another program looks ended between its rounds, so each further job loads the curves again.
  const source = useCurves([id], node, String(run?.jobs.length || 1));
  const curves = source?.byRun[id];
  const charts = useMemo(() => chartsOfRun(curves ?? {}), [curves]);
  if (!run)
    return (
      <Page title="Run" back={BACK}>
        <Loaded resource={resource}>{() => null}</Loaded>
      </Page>
    );

  const nodes = Array.from({ length: run.nodes }, (_, value) => ({ value, label: `Node ${value + 1}` }));
  const description = (
    <Row className="runs-subtitle">
      <State state={runState(run)} />
      {run.verification && <Verdict verification={run.verification} />}
      <span>{runSubtitle(run)}</span>
      {run.parent && (
        <span>
          Continues {run.parent.id ? <a href={`#/runs/${run.parent.id}`}>{run.parent.name}</a> : run.parent.name}
        </span>
      )}
    </Row>
  );
  const hasWork = run.is_active || run.verification !== null;
  const onExportStarted = () => {
    toast("The export has started");
    exports.reload();
  };
  return (
    <Page
      title={run.name}
      description={description}
      back={BACK}
      className="runs-page"
      actions={<RunActions run={run} node={node} onChange={reload} onExport={setExported} />}
    >
      <QualitySummary run={run} />
      <Loaded resource={resource}>{() => <Notices run={run} onChange={reload} />}</Loaded>
      <Quality run={run} />
      {run.result?.chat_model && <Answers key={run.id} run={run} />}
      {hasWork && <Summary run={run} curves={curves} nowMs={updatedAt ?? 0} />}
      <Split
        aside={
          <>
            <Settings run={run} />
            <Notes notes={run.notes} />
          </>
        }
      >
        {run.kind === "graph" && run.result && run.settings?.auto_preprocess === true && <TryModel id={id} />}
        <Exports entries={exports.data?.data ?? []} onChange={exports.reload} />
        {hasWork && (
          <>
            <CurvesCard
              charts={charts}
              source={source}
              isActive={run.is_active}
              actions={run.nodes > 1 && <Segmented label="Node" options={nodes} value={node} onChange={setNode} />}
            />
            <Claims run={run} node={node} />
            <Checkpoints run={run} curves={curves} onExport={setExported} />
          </>
        )}
        {hasExports && run.result && run.actions.includes("export") && <HubPush key={id} id={id} />}
        <History run={run} />
      </Split>
      {exported && (
        <ExportDialog
          runId={id}
          output={exported}
          weightTypes={exports.data?.weight_types}
          onStarted={onExportStarted}
          onClose={() => setExported(null)}
        />
      )}
    </Page>
  );
}
