/** Keeps the errors and the quote of a form's settings current. */

import { type Kind, type Problem, problemText, type Settings } from "./schema";
import { type Task, type TaskState, useTask } from "./useTask";

const CHECK_DEBOUNCE_MS = 400;
const QUOTE_DEBOUNCE_MS = 500;
const PRICE_REFRESH_MS = 5000;

export interface Provider {
  id: string;
  member: string | null;
  name: string;
  hardware: string;
  memory_mb: number;
  is_online: boolean;
  obstacle: string;
  cost_micro_cyx: number | null;
  duration_s: [number, number] | null;
  starts_in_s: number | null;
}

export interface ReadyQuote extends TaskState {
  status: "ready";
  /** It is absent if the run cannot be bought, and `refusal` then says why. */
  id?: string;
  limit_micro_cyx?: number;
  refusal?: Problem;
  is_advising?: boolean;
  steps: number;
  memory_mb: number;
  precision: string;
  notes: string[];
  providers: Provider[];
  estimate: {
    cost_low_micro_cyx: number;
    cost_high_micro_cyx: number;
    fees_micro_cyx: number;
    starts_in_s: number | null;
    duration_low_s: number;
    duration_high_s: number;
    jobs: number;
    reason: string;
    not_verified: string;
    shows_prices: boolean;
  };
}

type QuoteState = ReadyQuote | (TaskState & { status: "working" | "failed" });
export type SettingsCheck = Task<TaskState & { errors: Problem[] }>;

export interface Quote {
  body: Settings;
  isReady: boolean;
  check: SettingsCheck;
  task: Task<QuoteState>;
  /** The text of each error, by the name of its setting. */
  errors: Record<string, string>;
}

export function errorsByField(problems: (Problem | undefined)[]): Record<string, string> {
  return Object.fromEntries(
    problems.flatMap((problem) => (problem?.field ? [[problem.field, problemText(problem)]] : [])),
  );
}

/** The settings are always checked. They are quoted once they have no error and the form `isReady`. */
export function useQuote(kind: Kind, settings: Settings, isReady: boolean): Quote {
  const body = { kind, ...settings };
  const check: SettingsCheck = useTask("/v1/studio/settings", body, CHECK_DEBOUNCE_MS);
  const isQuoted = isReady && check.data?.errors.length === 0;
  const task = useTask<QuoteState>("/v1/studio/quotes", isQuoted ? body : null, QUOTE_DEBOUNCE_MS, PRICE_REFRESH_MS);
  const refusal = task.data?.status === "ready" ? task.data.refusal : undefined;
  const isAboutSetting = (refusal?.field ?? "") in settings;
  const errors = errorsByField([isAboutSetting ? refusal : undefined, task.problem, ...(check.latest?.errors ?? [])]);
  return { body, isReady, check, task, errors };
}
