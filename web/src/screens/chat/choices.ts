import type { Choice, Choices } from "./types";

export const allChoices = (choices: Choices): Choice[] => choices.groups.flatMap((group) => group.models);

export function findChoice(choices: Choices, name: string): Choice | undefined {
  return allChoices(choices).find((choice) => choice.name === name);
}

/** Return the columns with which a chat begins: the named or the newest model, beside its base if it has one. */
export function firstColumns(choices: Choices, name = allChoices(choices)[0]?.name): string[] {
  if (!name) return [];
  // A checkpoint that is also the result is listed only as the result.
  const base = (findChoice(choices, name) ?? findChoice(choices, name.replace(/:ckpt-step-\d+$/, "")))?.base;
  return base ? [base, name] : [name];
}
