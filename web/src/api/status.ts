// The status report, which the frame polls once for all screens.

import { createContext, use } from "react";

import type { Resource } from "./queries";
import { useResource } from "./resource";
import type { Schemas } from "./routes";
import { Store, useStore } from "./store";

export type Status = Schemas["Status"];

const POLL_MS = 2000;
const TIMEOUT_MS = 15_000;
const JOBS_MAX = 320;
const jobsLimit = new Store(20);

export const StatusContext = createContext<Resource<Status> | null>(null);

export function useStatusPoll(): Resource<Status> {
  const query = { limit: useStore(jobsLimit) };
  return useResource("/dashboard/status", { query, pollMs: POLL_MS, timeoutMs: TIMEOUT_MS, keepPrevious: true });
}

export function useStatus(): Resource<Status> {
  return use(StatusContext)!;
}

export function showMoreJobs(): void {
  jobsLimit.set(Math.min(JOBS_MAX, 2 * jobsLimit.get()));
}

export const useCanShowMoreJobs = (): boolean => useStore(jobsLimit) < JOBS_MAX;
