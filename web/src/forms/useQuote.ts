/** Keeps the errors and the quote of a form's settings current. */

import type { Schemas } from "../api";
import { type Kind, type Problem, problemText, type Settings } from "./schema";
import { type Task, useTask } from "./useTask";

/** The quote waits for the check, so it needs no pause of its own. */
const CHECK_DEBOUNCE_MS = 400;
const PRICE_REFRESH_MS = 5000;

export type Provider = Schemas["ProviderFit"];
export type ReadyQuote = Schemas["ReadyQuote"];

export type SettingsCheck = Task<"/v1/studio/settings">;

export interface Quote {
  body: Settings;
  isReady: boolean;
  check: SettingsCheck;
  task: Task<"/v1/studio/quotes">;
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
  const task = useTask("/v1/studio/quotes", isQuoted ? body : null, 0, PRICE_REFRESH_MS);
  const refusal = task.data?.status === "ready" ? task.data.refusal : undefined;
  const isAboutSetting = (refusal?.field ?? "") in settings;
  const errors = errorsByField([isAboutSetting ? refusal : undefined, task.problem, ...(check.latest?.errors ?? [])]);
  return { body, isReady, check, task, errors };
}
