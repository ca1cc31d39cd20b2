// All jobs that the home has bought, worked on or judged. It needs only the status report.

import { Inbox } from "lucide-react";
import { useState } from "react";

import { showMoreJobs, useCanShowMoreJobs, useStatus, useShowsPrices } from "../../api";
import { Sparkline } from "../../charts/Sparkline";
import {
  Button,
  Card,
  type Column,
  EmptyState,
  formatDuration,
  formatTime,
  Input,
  Loaded,
  Prose,
  Row,
  Segmented,
  shortId,
  Stack,
  Table,
} from "../../ui";
import { jobTrend } from "./metrics";
import { dotted, jobKey, jobLink, jobState, jobTitle } from "./names";
import { NameCell, signedAmount, State, UnverifiedMark } from "./parts";
import { CompareBox, CompareButtons } from "./Selection";
import type { Job, Status } from "./types";

const ROLES = [
  { value: "", label: "All", hint: "Jobs that you buy, work on or judge appear here." },
  { value: "bought", label: "Bought", hint: "Start one with `cyxnode submit train JOB.py`." },
  { value: "worked", label: "Worked", hint: "Your nodes have not worked on a job yet." },
  {
    value: "judged",
    label: "Judged",
    hint: "Your nodes have not been paid for judging yet. Jurors are selected at random.",
  },
];

function columnsOf(status: Status, showsPrices: boolean): Column<Job>[] {
  const hasSeveralNodes = status.identities.filter((identity) => identity.is_node).length > 1;
  const subtitle = (job: Job) =>
    dotted(
      hasSeveralNodes && job.role !== "bought" ? `${job.role} by ${job.identity}` : job.role,
      job.name && job.what,
      shortId(job.job_id),
    );
  const duration = (job: Job) => {
    const endMs = job.ended_at_ms ?? (job.active ? status.at_ms : 0);
    return formatDuration(endMs > job.started_at_ms ? (endMs - job.started_at_ms) / 1000 : null);
  };
  return [
    {
      header: <span className="visually-hidden">Compare</span>,
      cell: (job) => job.curve.length > 0 && <CompareBox id={jobKey(job)} title={jobTitle(job)} />,
    },
    {
      header: "Job",
      cell: (job) => <NameCell href={jobLink(job, status)} title={jobTitle(job)} subtitle={subtitle(job)} />,
    },
    {
      header: "State",
      cell: (job) => (
        <>
          <State
            state={jobState(job)}
            progress={job.activity?.progress ?? job.progress}
            detail={job.activity?.detail || job.reason}
          />
          <UnverifiedMark verification={job.verification} />
          {showsPrices && <div className="runs-phone-only small">{signedAmount(job)} CYX</div>}
        </>
      ),
    },
    { header: "Loss", secondary: true, cell: (job) => <Sparkline points={jobTrend(job)} /> },
    { header: "Started", secondary: true, cell: (job) => formatTime(job.started_at_ms) },
    { header: "Time", numeric: true, secondary: true, cell: duration },
    ...(showsPrices ? [{ header: "CYX", numeric: true, secondary: true, cell: signedAmount }] : []),
  ];
}

export function JobList() {
  const showsPrices = useShowsPrices();
  const resource = useStatus();
  const canShowMore = useCanShowMoreJobs();
  const [role, setRole] = useState("");
  const [search, setSearch] = useState("");
  const matches = (job: Job) =>
    [job.role, ""].includes(role) &&
    [job.name, job.what, job.job_id, jobState(job), job.identity, job.verification?.verdict]
      .join(" ")
      .toLowerCase()
      .includes(search.trim().toLowerCase());
  const empty = search.trim() ? (
    "None of the listed jobs matches."
  ) : (
    <EmptyState icon={Inbox} title="No jobs yet">
      <Prose text={ROLES.find((option) => option.value === role)?.hint ?? ""} />
    </EmptyState>
  );
  return (
    <Loaded resource={resource}>
      {(status) => (
        <Stack gap={3}>
          <Row justify="between" className="runs-toolbar">
            <Row>
              <Input
                type="search"
                aria-label="Search jobs"
                placeholder="Search jobs"
                value={search}
                onChange={(event) => setSearch(event.target.value)}
              />
              <Segmented label="Role" options={ROLES} value={role} onChange={setRole} />
            </Row>
            {status.jobs.some((job) => job.curve.length) && <CompareButtons />}
          </Row>
          <Card flush className="runs-list">
            <Table
              label="Jobs"
              rows={status.jobs.filter(matches)}
              rowKey={jobKey}
              columns={columnsOf(status, showsPrices)}
              empty={empty}
            />
          </Card>
          {status.more_jobs && canShowMore && <Button onClick={showMoreJobs}>Show older jobs</Button>}
        </Stack>
      )}
    </Loaded>
  );
}
