// The status report, which the frame polls once for all screens.

import { createContext, use } from "react";

import { type Resource, useResource } from "./resource";
import { Store, useStore } from "./store";

/** The part of the report that the frame shows. */
export interface StatusSummary {
  live: boolean;
  shows_prices: boolean;
  outages: string[];
  jobs: { job_id: string; kind: string; active: boolean }[];
  identities: { is_node: boolean; earnings: object | null }[];
  earnings: { today: { earned_micro_cyx: number } };
  network: { problems: { fix: string }[] } | null;
}

const POLL_MS = 2000;
const TIMEOUT_MS = 15_000;
const JOBS_MAX = 320;
const jobsLimit = new Store(20);

export const StatusContext = createContext<Resource<unknown> | null>(null);

export function useStatusPoll(): Resource<StatusSummary> {
  const path = `/dashboard/status?limit=${String(useStore(jobsLimit))}`;
  return useResource(path, { pollMs: POLL_MS, timeoutMs: TIMEOUT_MS, keepPrevious: true });
}

export function useStatus<T = StatusSummary>(): Resource<T> {
  return use(StatusContext) as Resource<T>;
}

export function showMoreJobs(): void {
  jobsLimit.set(Math.min(JOBS_MAX, 2 * jobsLimit.get()));
}

export const useCanShowMoreJobs = (): boolean => useStore(jobsLimit) < JOBS_MAX;
