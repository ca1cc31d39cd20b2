// Arithmetic on curves of up to millions of points.

/** The values of one metric, in the order of their steps. */
export interface Curve {
  steps: number[];
  values: number[];
}

export type StepRange = [first: number, last: number];

/** Return the index of the first point at or after `step`, or the number of points if there is none. */
export function indexAt({ steps }: Curve, step: number): number {
  let low = 0;
  let high = steps.length;
  while (low < high) {
    const middle = (low + high) >>> 1;
    if (steps[middle]! < step) low = middle + 1;
    else high = middle;
  }
  return low;
}

export function nearestIndex(curve: Curve, step: number): number {
  const index = Math.min(indexAt(curve, step), curve.steps.length - 1);
  return index > 0 && step - curve.steps[index - 1]! < curve.steps[index]! - step ? index - 1 : index;
}

export function valueAt(curve: Curve | undefined, step: number): number | undefined {
  const index = curve ? indexAt(curve, step) : 0;
  return curve?.steps[index] === step ? curve.values[index] : undefined;
}

export function stepRange(curves: Curve[]): StepRange {
  const ends = curves.flatMap(({ steps }) => [...steps.slice(0, 1), ...steps.slice(-1)]);
  const first = ends.length ? Math.min(...ends) : 0;
  return [first, Math.max(first + 1, ...ends)];
}

/** Return the exponential moving average, corrected so that its start is not biased towards zero. */
export function smoothed({ steps, values }: Curve, weight: number): Curve {
  let sum = 0;
  let totalWeight = 0;
  const averages = values.map((value) => {
    sum = weight * sum + value;
    totalWeight = weight * totalWeight + 1;
    return sum / totalWeight;
  });
  return { steps, values: averages };
}

/** Keep the ends and the extremes of each pixel column, so that the thinned line still shows every spike. */
export function thinned(curve: Curve, [first, last]: StepRange, columns: number): Curve {
  const { steps, values } = curve;
  const stop = Math.min(steps.length, indexAt(curve, last) + 1);
  const indices = new Set<number>();
  for (let start = Math.max(0, indexAt(curve, first) - 1); start < stop;) {
    const end = Math.min(stop, indexAt(curve, steps[start]! + (last - first) / columns));
    let lowest = start;
    let highest = start;
    for (let index = start + 1; index < end; index++) {
      if (values[index]! < values[lowest]!) lowest = index;
      if (values[index]! > values[highest]!) highest = index;
    }
    for (const index of [start, Math.min(lowest, highest), Math.max(lowest, highest), end - 1]) indices.add(index);
    start = end;
  }
  const kept = [...indices];
  return { steps: kept.map((index) => steps[index]!), values: kept.map((index) => values[index]!) };
}

/** Scale a range around its middle and shift it by a fraction of its width. Null stands for the whole range. */
export function movedRange([first, last]: StepRange, whole: StepRange, scale: number, shift = 0): StepRange | null {
  const width = Math.max(2, scale * (last - first));
  if (width >= whole[1] - whole[0]) return null;
  const start = Math.min(whole[1] - width, Math.max(whole[0], (first + last - width) / 2 + shift * width));
  return [start, start + width];
}
