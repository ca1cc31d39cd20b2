import { useAccess, useResource, useStatus } from "../../api";
import { Card, ErrorNotice, formatCount, Grid, Notice, Progress, Prose, Row, Stack } from "../../ui";
import { dotted, jobLink, jobTitle, nodeLabel } from "./names";
import { State } from "./parts";
import type { QueuedJob, Status } from "./types";

const KINDS: Record<string, string> = { train: "Training", predict: "Predictions", infer: "Inference" };

function QueueEntry({ job, status }: { job: QueuedJob; status: Status | undefined }) {
  const ownJob = status?.jobs.find((other) => other.role === "bought" && other.job_id === job.job_id);
  const { state, detail, progress } = job.activity;
  return (
    <li>
      <Row justify="between">
        {status && ownJob ? (
          <a href={jobLink(ownJob, status)}>
            <bdi>{jobTitle(ownJob)}</bdi>
          </a>
        ) : (
          <bdi>{job.name || (KINDS[job.kind] ?? "Job")}</bdi>
        )}
        <State state={state} />
      </Row>
      {state === "running" && <Progress label="Progress" value={progress} />}
      <span className="muted small">
        <Prose
          text={dotted(ownJob || job.own ? "yours" : job.member && `from ${job.member}`, job.slots.join(", "), detail)}
        />
      </span>
    </li>
  );
}

/** Shows whose job runs where, and who is next. A network without a member list has no queue. */
export function Queue() {
  const { canChange } = useAccess();
  const status = useStatus().data;
  const queue = useResource(canChange ? "/v1/queue" : null, {
    pollMs: 4000,
  });
  const providers = queue.data?.providers ?? status?.network?.queues ?? [];
  if (!providers.length) return null;
  const count = providers.flatMap((provider) => provider.jobs).length;
  const isPartial = providers.some(({ state }) => state === "offline" || state === "unknown");
  const description = `${count ? formatCount(count, "job") : "No jobs"} running or waiting${isPartial ? " at the providers that answer" : ""}.`;
  return (
    <Card title="Queue" description={description}>
      <Stack gap={3}>
        {!queue.error?.offline && <ErrorNotice error={queue.error} />}
        {queue.data?.problems.map((problem) => (
          <Notice key={problem} tone="warn">
            <Prose text={problem} />
          </Notice>
        ))}
        <Grid min={280} gap={3}>
          {providers.map((provider) => (
            <div key={provider.node} className="runs-provider">
              <Row justify="between">
                <strong title={provider.node}>{nodeLabel({ ...provider, id: provider.node })}</strong>
                <State state={provider.state === "offline" ? "unreachable" : provider.state} />
              </Row>
              <div className="muted small">
                <Prose text={dotted(provider.hardware, provider.detail)} />
              </div>
              <ol>
                {provider.jobs.map((job, index) => (
                  <QueueEntry key={job.job_id || index} job={job} status={status} />
                ))}
              </ol>
            </div>
          ))}
        </Grid>
      </Stack>
    </Card>
  );
}
