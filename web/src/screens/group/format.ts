export const MICRO = 1e6;

/** Format micro-CYX with all six decimals, so that the amounts of a column line up. */
export function alignedCyx(microCyx: number): string {
  return (microCyx / MICRO).toFixed(6);
}

/** Join short facts into one line, leaving out those that do not apply. */
export function joinFacts(...facts: (string | false | null | undefined)[]): string {
  return facts.filter(Boolean).join(" · ");
}
