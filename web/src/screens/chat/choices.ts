import type { Choice, Choices } from "./types";

export const allChoices = (choices: Choices): Choice[] => choices.groups.flatMap((group) => group.models);

export function findChoice(choices: Choices, name: string): Choice | undefined {
  return allChoices(choices).find((choice) => choice.name === name);
}

/** Return what to call a model that is not among the choices. Those list every fine-tune that has an `ft:` name or a job's id. */
export function unlistedLabel(name: string): string {
  const suffix = /^(?:ft:[^:]*:[^:]*:[0-9a-f]{8}|[1-9A-HJ-NP-Za-km-z]{43,44})(:base)?(?::[a-z-]+\d+)?$/.exec(name);
  if (!suffix) return name;
  return suffix[1] ? "Base of a deleted run" : "Deleted run";
}

/** Return the columns with which a chat begins: the named or the newest model, beside its base if it has one. */
export function firstColumns(choices: Choices, name = allChoices(choices)[0]?.name): string[] {
  if (!name) return [];
  // A checkpoint that is also the result is listed only as the result.
  const base = (findChoice(choices, name) ?? findChoice(choices, name.replace(/:ckpt-step-\d+$/, "")))?.base;
  return base ? [base, name] : [name];
}
