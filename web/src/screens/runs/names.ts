// The titles and addresses of runs, jobs and nodes.

import { urlOf } from "../../api";
import { shortId } from "../../ui";
import type { Job, NamedNode, Output, RunRow, Status } from "./types";

const KINDS: Record<string, string> = { finetune: "Fine-tuning", graph: "Model graph" };

/** Commands know a run by its job's id, so a run shows no id until it has a job. */
export const shortRunId = (run: RunRow) => (run.job_id ? shortId(run.job_id) : "");
export const dotted = (...parts: (string | false)[]) => parts.filter(Boolean).join(" · ");
export const chatLink = (model: string) => `#/chat?model=${encodeURIComponent(model)}`;
export const outputPath = (id: string, { step }: Output) =>
  urlOf("/v1/studio/runs/{name}/output", { name: id, query: { step: step || undefined } });

export function runSubtitle(run: RunRow): string {
  const parts = [run.model, run.model ? "" : (KINDS[run.kind] ?? run.what), run.data, shortRunId(run)];
  return dotted(...parts.filter((part) => part !== run.name));
}

/** A node chooses its own name, so the name never stands without its owner or its id. */
export function nodeLabel({ id, member, name }: NamedNode): string {
  const detail = name && name !== member ? name : shortId(id);
  if (member) return `${member}/${detail}`;
  return name ? `${name} (${shortId(id)})` : shortId(id);
}

export const jobTitle = (job: Job) => job.name || job.what || "Job";
/** A bought job is known by its number, since its id changes at its announcement and with each new worker. */
export const jobKey = (job: Job) =>
  [job.identity, job.role, ...(job.number ? [job.number] : [job.job_id, job.started_at_ms])].join("/");
export const isJobKey = (key: string) => key.includes("/");
export const isGatewayJob = (job: Job, status: Status) => job.role === "bought" && job.identity === status.gateway;

/** A saved link may have a bought job's earlier id, and the job is then found by the time of its submission. */
export function findJob(jobs: Job[], key: string): Job | undefined {
  const [identity, role, id, startedAtMs] = key.split("/");
  const candidates = jobs.filter((job) => job.identity === identity && job.role === role);
  return (
    candidates.find((job) => job.job_id === id || jobKey(job) === key) ??
    candidates.find((job) => role === "bought" && String(job.started_at_ms) === startedAtMs)
  );
}

export function jobLink(job: Job, status: Status): string {
  return `#/runs/${isGatewayJob(job, status) && job.kind === "train" ? job.job_id : encodeURIComponent(jobKey(job))}`;
}

export const runState = (run: RunRow) => run.outcome ?? run.job_state;
/** A job that a node of this home has worked on or verified has the status of its contract. */
export const jobState = (job: Job) =>
  job.outcome ?? job.job_state ?? (job.status === "paid" ? "completed" : job.status);
