import type { Curve } from "../../charts/curve";
import type { Curves } from "./useCurves";

/** A GPU reports its steps in bursts, so a shorter interval says little. */
const INTERVAL_MIN_MS = 2000;

/** Derive the time per step from the worker's clock. Return nothing if that gives too few points for a line. */
export function stepTimes({ total_time_ms: clock, validation_loss: validation }: Curves): Curve | undefined {
  if (!clock) return undefined;
  const validatedSteps = new Set(validation?.steps);
  const curve: Curve = { steps: [], values: [] };
  let intervalMs = 0;
  let intervalSteps = 0;
  for (let index = 1; index < clock.steps.length; index++) {
    const step = clock.steps[index]!;
    const elapsedMs = clock.values[index]! - clock.values[index - 1]!;
    // A validated step is reported after its validation, and another worker's clock may be behind.
    if (validatedSteps.has(step) || elapsedMs < 0) continue;
    intervalMs += elapsedMs;
    intervalSteps += step - clock.steps[index - 1]!;
    if (intervalMs < INTERVAL_MIN_MS) continue;
    curve.steps.push(step);
    curve.values.push(intervalMs / intervalSteps);
    intervalMs = 0;
    intervalSteps = 0;
  }
  return curve.steps.length > 1 ? curve : undefined;
}
