import { type ReactNode, useEffect, useMemo, useState } from "react";

import { showMoreJobs, useAccess, useResource, useStatus, useShowsPrices } from "../../api";
import { Swatch } from "../../charts/LineChart";
import {
  Card,
  ErrorNotice,
  formatCount,
  formatMetric,
  formatPercent,
  Loaded,
  Notice,
  Page,
  settingLabel,
  shortId,
  Switch,
  Table,
} from "../../ui";
import { CurvesCard } from "./CurvesCard";
import { chartsOfComparison, jobCurves } from "./metrics";
import { dotted, findJob, isJobKey, jobLink, jobState, jobTitle, runState, shortRunId } from "./names";
import { costText, signedAmount, State } from "./parts";
import { COMPARED_MAX } from "./preferences";
import { settingsOf, SettingValue } from "./Settings";
import type { Job, Run, RunRow, Status } from "./types";
import { type Curves, useCurves } from "./useCurves";

const SWEEP_RUNS_MAX = 32; // as in prepare/limits.py

/** A run, or a job of the status report, as one column of the comparison. */
interface Subject {
  color: number;
  label: string;
  subtitle: string;
  href: string;
  state: string;
  amount: string;
  settings: Record<string, unknown> | null;
  curves: Curves;
  /** The scores of its evaluations, by their metric and rows. */
  scores: Record<string, number>;
}

interface ComparedRow {
  name: string;
  cell: (subject: Subject) => ReactNode;
}

function subjectOfRun(run: Run, curves: Curves, color: number): Subject {
  return {
    color,
    curves,
    label: run.name,
    subtitle: shortRunId(run),
    href: `#/runs/${run.id}`,
    state: runState(run),
    amount: (run.cost_micro_cyx ? "−" : "") + costText(run),
    settings: settingsOf(run),
    scores: Object.fromEntries(
      run.quality.figures.flatMap(({ label, origin, after }) => (origin ? [[`${label} on ${origin}`, after]] : [])),
    ),
  };
}

function subjectOfJob(job: Job, status: Status, color: number): Subject {
  return {
    color,
    curves: jobCurves(job),
    label: jobTitle(job),
    subtitle: dotted(job.role, shortId(job.job_id)),
    href: jobLink(job, status),
    state: jobState(job),
    amount: signedAmount(job),
    settings: null,
    scores: {},
  };
}

function ComparedTable({
  label,
  subjects,
  rows,
  empty,
}: {
  label: string;
  subjects: Subject[];
  rows: ComparedRow[];
  empty?: string;
}) {
  const columns = subjects.map((subject) => ({
    header: (
      <>
        <a className="runs-subject" href={subject.href} title={subject.label}>
          <Swatch color={subject.color} />
          <bdi className="truncate">{subject.label}</bdi>
        </a>
        {subject.subtitle}
      </>
    ),
    cell: (row: ComparedRow) => row.cell(subject),
  }));
  return (
    <Table
      label={label}
      rows={rows}
      rowKey={(row) => row.name}
      columns={[{ header: label, cell: (row) => row.name }, ...columns]}
      empty={empty}
    />
  );
}

function SettingsTable({ subjects }: { subjects: Subject[] }) {
  const [showsAll, setShowsAll] = useState(false);
  const known = subjects.map((subject) => subject.settings).filter((settings) => settings !== null);
  const differs = (name: string) =>
    name !== "run_name" && new Set(known.map((settings) => JSON.stringify(settings[name]))).size > 1;
  const rows = [...new Set(known.flatMap(Object.keys))]
    .filter((name) => showsAll || differs(name))
    .map((name): ComparedRow => ({
      name: settingLabel(name),
      cell: ({ settings }) =>
        settings ? <SettingValue value={settings[name]} /> : <span className="muted">not known</span>,
    }));
  const empty =
    known.length > 1
      ? `The ${known.length} runs with recorded settings have the same ones.`
      : "Fewer than two of these runs have recorded settings.";
  return (
    <Card
      flush
      title={showsAll ? "All settings" : "Settings that differ"}
      className="runs-compared runs-long-table"
      actions={<Switch label="Show all" checked={showsAll} onChange={setShowsAll} />}
    >
      <ComparedTable label="Setting" subjects={subjects} rows={rows} empty={empty} />
    </Card>
  );
}

/** Polls one run for the page, which cannot call a hook for each of a varying number of runs. */
function RunLoader({
  id,
  onLoad,
}: {
  id: string;
  /** A run that was deleted is null. */
  onLoad: (update: (runs: Record<string, Run | null>) => Record<string, Run | null>) => void;
}) {
  const { data, error } = useResource("/v1/studio/runs/{name}", { name: id, pollMs: 10_000 });
  const run = error?.status === 404 ? null : data;
  useEffect(() => {
    if (run !== undefined) onLoad((runs) => ({ ...runs, [id]: run }));
  }, [id, run, onLoad]);
  return !error?.offline && run !== null && <ErrorNotice error={error} />;
}

/** Opens the comparison on a sweep. Its finished runs come first, by their validation loss. */
export function SweepComparison({ name }: { name: string }) {
  const list = useResource("/v1/studio/runs", { query: { sweep: name, limit: SWEEP_RUNS_MAX }, pollMs: 10_000 });
  const rank = ({ job_state: state, outcome, validation_loss: loss }: RunRow) =>
    (state === "ended" && (outcome === "completed" || outcome === "stopped early") ? loss : null) ?? Number.MAX_VALUE;
  const runs = [...(list.data?.data ?? [])].reverse().sort((first, second) => rank(first) - rank(second));
  const key = runs
    .slice(0, COMPARED_MAX)
    .map((run) => run.id)
    .join();
  const ids = useMemo(() => (key ? key.split(",") : []), [key]); // Each new list would redraw long curves.
  const shown = runs.length > ids.length ? `The best ${ids.length} of its ${runs.length} runs` : "Its runs";
  const description = runs.length ? `${shown}, the lowest validation loss first.` : "No run belongs to it.";
  return (
    <Loaded resource={list}>
      {() => <ComparePage key={key} ids={ids} title={`Sweep ${name}`} description={description} />}
    </Loaded>
  );
}

export function ComparePage({ ids, title, description }: { ids: string[]; title?: string; description?: string }) {
  const { canChange } = useAccess();
  const runIds = canChange ? ids.filter((id) => !isJobKey(id)) : [];
  const jobKeys = ids.filter((id) => !runIds.includes(id));
  const report = useStatus().data;
  const status = jobKeys.length ? report : undefined; // Each new report would redraw long curves.
  const [runs, setRuns] = useState<Record<string, Run | null>>({});
  const deletedCount = runIds.filter((id) => runs[id] === null).length;
  const source = useCurves(runIds.filter((id) => runs[id] !== null));
  const subjects = useMemo(
    () =>
      ids.flatMap((id, index) => {
        const job = status && findJob(status.jobs, id);
        if (status && job) return subjectOfJob(job, status, index + 1);
        return runs[id] ? subjectOfRun(runs[id], source?.byRun[id] ?? {}, index + 1) : [];
      }),
    [ids, status, runs, source],
  );
  const charts = useMemo(() => chartsOfComparison(subjects), [subjects]);
  const missingCount = status ? jobKeys.filter((key) => !findJob(status.jobs, key)).length : 0;
  useEffect(() => {
    if (missingCount && status?.more_jobs) showMoreJobs();
  }, [missingCount, status]);

  const showsPrices = useShowsPrices();
  const results: ComparedRow[] = [
    { name: "State", cell: ({ state }) => <State state={state} /> },
    ...[...new Set(subjects.flatMap(({ scores }) => Object.keys(scores)))].map((name): ComparedRow => ({
      name,
      cell: ({ scores }) => formatPercent(scores[name]),
    })),
    { name: "Steps", cell: ({ curves }) => formatCount(curves.loss?.steps.at(-1)) },
    ...charts.map(({ title, lines }): ComparedRow => ({
      name: title,
      cell: ({ color }) => formatMetric(lines.find((line) => line.color === color)?.curve.values.at(-1)),
    })),
  ];
  if (showsPrices) results.push({ name: "CYX", cell: ({ amount }) => amount });
  return (
    <Page
      title={title ?? `Compare ${formatCount(ids.length - deletedCount, "run")}`}
      description={description}
      back={{ href: runIds.length ? "#/runs" : "#/runs?tab=jobs", label: "Runs" }}
      className="runs-page"
    >
      {runIds.map((id) => (
        <RunLoader key={id} id={id} onLoad={setRuns} />
      ))}
      {deletedCount > 0 && <Notice>Left out: {formatCount(deletedCount, "deleted run")}.</Notice>}
      {missingCount > 0 && <Notice tone="warn">The list of jobs no longer has {missingCount} of them.</Notice>}
      {runIds.some((id) => runs[id]) && <SettingsTable subjects={subjects} />}
      <CurvesCard
        charts={charts}
        source={source && { ...source, isThinned: source.isThinned || jobKeys.length > 0 }}
        isActive={Object.values(runs).some((run) => run?.is_active)}
      />
      <Card flush title="Last values" className="runs-compared">
        <ComparedTable label="Value" subjects={subjects} rows={results} />
      </Card>
    </Page>
  );
}
