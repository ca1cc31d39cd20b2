// The page of a job from the status report. The gateway's own trainings have the fuller `RunPage`.

import { SearchX } from "lucide-react";

import { api, showMoreJobs, urlOf, useAccess, useCanShowMoreJobs, useResource, useStatus } from "../../api";
import {
  Button,
  Card,
  EmptyState,
  ErrorNotice,
  Loaded,
  Notice,
  Page,
  Prose,
  Row,
  shortId,
  Split,
  Stack,
} from "../../ui";
import { CurvesCard } from "./CurvesCard";
import { CancelButton } from "./Decisions";
import { JobFacts } from "./JobFacts";
import { chartsOfRun, jobCurves } from "./metrics";
import { dotted, findJob, isGatewayJob, jobState, jobTitle } from "./names";
import { DownloadButton, Events, State, UnverifiedMark } from "./parts";
import { ScriptOutput } from "./ScriptOutput";
import type { Job } from "./types";

const BACK = { href: "#/runs?tab=jobs", label: "All jobs" };
const RESULT_SUFFIXES: Record<string, string> = { infer: "answers.json", predict: "outputs.safetensors" };

function JobView({ job, isOwn }: { job: Job; isOwn: boolean }) {
  const {
    data: ended,
    error,
    reload,
  } = useResource(isOwn && !job.active ? "/v1/jobs/{name}" : null, { name: job.job_id, pollMs: 5000 });
  const { isOwner } = useAccess();
  const isScript = job.kind === "script";
  const charts = chartsOfRun(jobCurves(job));
  const actions = isOwn && job.kind !== "converse" && (
    <>
      {job.active && <CancelButton noun="job" onConfirm={() => api.delete("/v1/jobs/{name}", { name: job.job_id })} />}
      {ended?.receipt_id && (
        <>
          {!isScript && (
            <DownloadButton
              path={urlOf("/v1/jobs/{name}/result", { name: job.job_id })}
              filename={`${job.job_id}.${RESULT_SUFFIXES[job.kind] ?? "safetensors"}`}
            >
              Result
            </DownloadButton>
          )}
          <DownloadButton
            path={urlOf("/v1/jobs/{name}/receipt", { name: job.job_id })}
            filename={`${job.job_id}.receipt.json`}
          >
            Receipt
          </DownloadButton>
        </>
      )}
    </>
  );
  const description = (
    <Row className="runs-subtitle">
      <State state={jobState(job)} progress={job.activity?.progress ?? job.progress} />
      {dotted(`${job.role} by ${job.identity}`, job.name && job.what)}
      {isScript && <UnverifiedMark verification={job.verification} />}
    </Row>
  );
  return (
    <Page title={jobTitle(job)} description={description} back={BACK} actions={actions} className="runs-page">
      {!error?.offline && <ErrorNotice error={error} onRetry={reload} />}
      {job.reason && (
        <Notice tone="warn">
          <Prose text={job.reason} />
        </Notice>
      )}
      {!!ended?.verified_by.length && (
        <Notice>
          {job.verification?.verdict === "not verified" ? "Only partly verified," : "Verified"} by{" "}
          {ended.verified_by.map(shortId).join(", ")}
        </Notice>
      )}
      <Split
        aside={
          <Card title="Events">
            <Events events={job.events} />
          </Card>
        }
      >
        {isScript && isOwn && isOwner && <ScriptOutput job={job} />}
        {charts.length > 0 && (
          <CurvesCard charts={charts} source={{ isThinned: true, error: null }} isActive={job.active} />
        )}
        {Array.isArray(ended?.result) && (
          <Card title="Responses">
            <Stack gap={2}>
              {ended.result.map((response, index) => (
                <pre key={index} className="runs-response">
                  {String(response.text).trimStart()}
                </pre>
              ))}
            </Stack>
          </Card>
        )}
        <Card title="Details">
          <JobFacts job={job} money={ended?.money} />
        </Card>
      </Split>
    </Page>
  );
}

export function JobPage({ id }: { id: string }) {
  const status = useStatus();
  const { canChange } = useAccess();
  const canShowMore = useCanShowMoreJobs();
  const job = status.data && findJob(status.data.jobs, id);
  if (status.data && job) return <JobView job={job} isOwn={canChange && isGatewayJob(job, status.data)} />;
  return (
    <Page title="Job" back={BACK}>
      <Loaded resource={status}>
        {({ more_jobs: hasMore }) => (
          <EmptyState
            icon={SearchX}
            title="This job is not among the newest ones"
            actions={hasMore && canShowMore && <Button onClick={showMoreJobs}>Look among older jobs</Button>}
          />
        )}
      </Loaded>
    </Page>
  );
}
