import { Card, Prose, Row, shortId } from "../../ui";
import { joinFacts } from "./format";
import { StateBadge } from "./StateBadge";
import type { NetworkStatus } from "./status";

/** Lists every member's jobs by provider. */
export function Queues({ network }: { network: NetworkStatus }) {
  const queues = network.queues.filter((queue) => queue.jobs.length > 0);
  if (queues.length === 0) return null;
  return (
    <Card title="Queue" flush>
      <ul className="group-list">
        {queues.map((queue) => (
          <li key={queue.node}>
            <Row gap={2}>
              <strong>
                On <bdi>{queue.member || queue.name}</bdi>
              </strong>
              <span className="muted small">
                <Prose text={joinFacts(shortId(queue.node), queue.hardware, queue.detail)} />
              </span>
            </Row>
            {queue.jobs.map((job) => (
              <Row key={job.job_id} gap={2}>
                <StateBadge state={job.activity.state} />
                <bdi>{job.member}</bdi>
                <span className="muted small mono">{shortId(job.job_id)}</span>
                <Prose text={job.activity.detail} />
              </Row>
            ))}
          </li>
        ))}
      </ul>
    </Card>
  );
}

/** Lists this home's open jobs with the providers that each one is waiting for. */
export function OpenJobs({ network }: { network: NetworkStatus }) {
  if (network.jobs.length === 0) return null;
  return (
    <Card title="Open jobs" flush>
      <ul className="group-list">
        {network.jobs.map((job) => (
          <li key={`${job.role} ${job.job_id}`}>
            <Row gap={2}>
              <strong>
                <bdi>{job.name}</bdi>
              </strong>
              <span className="muted small">{joinFacts(shortId(job.job_id), job.role)}</span>
            </Row>
            <p>
              Waits for {job.waits_for}. <Prose text={job.fix} />
            </p>
            {network.members
              .filter((provider) => job.nodes.includes(provider.node))
              .map((provider) => (
                <Row key={provider.node} gap={2}>
                  <StateBadge state={provider.state} />
                  <bdi>{provider.name}</bdi>
                  <span className="muted small mono" title={provider.node}>
                    {provider.short_id}
                  </span>
                </Row>
              ))}
          </li>
        ))}
      </ul>
    </Card>
  );
}
