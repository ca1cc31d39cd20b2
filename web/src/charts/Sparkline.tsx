import { formatMetric } from "../ui";
import "./charts.css";

function scale(values: number[]): (value: number) => number {
  const low = Math.min(...values);
  const span = Math.max(...values) - low;
  return (value) => (span ? (value - low) / span : 0.5);
}

/** Shows the trend of a few [step, value] points, without axes. */
export function Sparkline({ points }: { points: [number, number][] }) {
  if (points.length < 2) return <span className="muted">–</span>;
  const x = scale(points.map(([step]) => step));
  const y = scale(points.map(([, value]) => value));
  const label = `From ${formatMetric(points[0]?.[1])} to ${formatMetric(points.at(-1)?.[1])}`;
  return (
    <svg className="chart-sparkline" width={88} height={26} role="img" aria-label={label}>
      <polyline points={points.map(([step, value]) => `${1 + 86 * x(step)},${25 - 24 * y(value)}`).join(" ")} />
    </svg>
  );
}
