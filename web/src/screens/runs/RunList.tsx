import { ChartSpline } from "lucide-react";
import { useState } from "react";

import { useResource, useShowsPrices } from "../../api";
import { Sparkline } from "../../charts/Sparkline";
import {
  Button,
  Card,
  type Column,
  EmptyState,
  formatAgo,
  formatDuration,
  formatTime,
  Input,
  LinkButton,
  Loaded,
  Row,
  Stack,
  Table,
} from "../../ui";
import { nodeLabel, runSubtitle, runState } from "./names";
import { costText, NameCell, State, UnverifiedMark } from "./parts";
import { QualityCell } from "./Quality";
import { CompareBox, CompareButtons } from "./Selection";
import type { RunRow } from "./types";

const PAGE_SIZE = 25;

function columnsAt(nowMs: number, showsPrices: boolean): Column<RunRow>[] {
  return [
    {
      header: <span className="visually-hidden">Compare</span>,
      cell: (run) => <CompareBox id={run.id} title={run.name} />,
    },
    {
      header: "Run",
      cell: (run) => (
        <>
          <NameCell href={`#/runs/${run.id}`} title={run.name} subtitle={runSubtitle(run)} />
          {run.sweep && (
            <a className="small" href={`#/runs/compare?sweep=${encodeURIComponent(run.sweep)}`}>
              Compare the sweep
            </a>
          )}
          {(run.quality.figures.length > 0 || run.quality.warnings.length > 0) && (
            <div className="runs-phone-only">
              <QualityCell quality={run.quality} />
            </div>
          )}
        </>
      ),
    },
    {
      header: "State",
      cell: (run) => (
        <>
          <State {...run.activity} state={runState(run)} />
          <UnverifiedMark verification={run.verification} />
        </>
      ),
    },
    { header: "Result", secondary: true, cell: (run) => <QualityCell quality={run.quality} /> },
    { header: "Loss", secondary: true, cell: (run) => <Sparkline points={run.trend} /> },
    {
      header: "Worker",
      secondary: true,
      cell: (run) => <div className="runs-worker truncate">{run.workers.map(nodeLabel).join(", ") || "–"}</div>,
    },
    {
      header: "Created",
      secondary: true,
      cell: (run) => <span title={formatTime(run.created_at_ms)}>{formatAgo(run.created_at_ms)}</span>,
    },
    {
      header: "Time",
      numeric: true,
      secondary: true,
      cell: (run) => formatDuration(((run.ended_at_ms ?? nowMs) - run.created_at_ms) / 1000),
    },
    ...(showsPrices ? [{ header: "Cost (CYX)", numeric: true, secondary: true, cell: costText }] : []),
  ];
}

function NoRuns() {
  const links = (
    <>
      <LinkButton href="#/finetune">Fine-tune a model</LinkButton>
      <LinkButton href="#/editor">Draw a model</LinkButton>
    </>
  );
  return (
    <Card>
      <EmptyState icon={ChartSpline} title="No runs yet" actions={links}>
        Your trainings appear here, with their curves, checkpoints and jurors.
      </EmptyState>
    </Card>
  );
}

export function RunList() {
  const showsPrices = useShowsPrices();
  const [limit, setLimit] = useState(PAGE_SIZE);
  const [search, setSearch] = useState("");
  const list = useResource("/v1/studio/runs", {
    query: { limit },
    pollMs: 2000,
    keepPrevious: true,
  });
  const matches = (run: RunRow) =>
    [run.name, runSubtitle(run), run.id, runState(run), run.verification?.verdict, ...run.workers.map(nodeLabel)]
      .join(" ")
      .toLowerCase()
      .includes(search.trim().toLowerCase());
  if (list.data?.data.length === 0 && (!list.error || list.error.offline)) return <NoRuns />;
  return (
    <Loaded resource={list}>
      {({ data, has_more: hasMore }) => (
        <Stack gap={3}>
          <Row justify="between" className="runs-toolbar">
            <Input
              type="search"
              aria-label="Search runs"
              placeholder="Search runs"
              value={search}
              onChange={(event) => setSearch(event.target.value)}
            />
            <CompareButtons />
          </Row>
          <Card flush className="runs-list">
            <Table
              label="Runs"
              rows={data.filter(matches)}
              rowKey={(run) => run.id}
              columns={columnsAt(list.updatedAt ?? 0, showsPrices)}
              empty="None of the listed runs matches."
            />
          </Card>
          {hasMore && (
            <Button busy={list.loading} onClick={() => setLimit(2 * limit)}>
              Show older runs
            </Button>
          )}
        </Stack>
      )}
    </Loaded>
  );
}
