import { useEffect, useEffectEvent, useLayoutEffect, useMemo, useRef, useState } from "react";
import uPlot from "uplot";

import { formatCount, formatMetric, useTheme } from "../ui";
import "./charts.css";
import { type Curve, nearestIndex, smoothed, type StepRange } from "./curve";
import { plotData, plotOptions, type Stroke } from "./plot";

export interface Line {
  label: string;
  color: number;
  curve: Curve;
  /** Only "noisy" lines are smoothed, and "sparse" ones show their points. */
  style: "noisy" | "sparse" | "exact";
}

interface LineChartProps {
  title: string;
  lines: Line[];
  range: StepRange;
  smoothing: number;
  isLog: boolean;
  height: number;
  onZoom: (range: StepRange | null) => void;
}

const DENSE_POINTS_MIN = 5_000;

export function Swatch({ color }: { color: number }) {
  return <span className="chart-swatch" style={{ background: `var(--series-${color})` }} />;
}

/** Return the strokes and their curves. A smoothed line keeps its raw values behind it, so that no spike is hidden. */
function layersOf(lines: Line[], smoothing: number) {
  const isSmoothed = (line: Line) => smoothing > 0 && line.style === "noisy";
  const isDense = (curve: Curve) => curve.steps.length > DENSE_POINTS_MIN;
  return [
    ...lines.filter(isSmoothed).map(({ color, curve }) => ({
      stroke: { color, isFaint: true, isMarked: false, isDense: isDense(curve) },
      curve,
    })),
    ...lines.map((line) => ({
      stroke: { color: line.color, isFaint: false, isMarked: line.style === "sparse", isDense: isDense(line.curve) },
      curve: isSmoothed(line) ? smoothed(line.curve, smoothing) : line.curve,
    })),
  ];
}

/** Draws metrics over steps. The legend shows the raw values under the pointer, or else the last visible ones. */
export function LineChart({ title, lines, range: [first, last], smoothing, isLog, height, onZoom }: LineChartProps) {
  const theme = useTheme();
  const boxRef = useRef<HTMLDivElement>(null);
  const plotRef = useRef<uPlot>(null);
  const [width, setWidth] = useState(0);
  const [hoveredStep, setHoveredStep] = useState<number | null>(null);
  const layers = useMemo(() => layersOf(lines, smoothing), [lines, smoothing]);
  // New points alone must not rebuild the plot, which would end a drag.
  const look = JSON.stringify({ theme, strokes: layers.map((layer) => layer.stroke) });
  const zoom = useEffectEvent(onZoom);

  useLayoutEffect(() => {
    const box = boxRef.current;
    if (!box) return;
    const observer = new ResizeObserver(() => setWidth(box.clientWidth));
    observer.observe(box);
    return () => observer.disconnect();
  }, []);

  useEffect(() => {
    if (!width || !boxRef.current) return;
    const { strokes } = JSON.parse(look) as { strokes: Stroke[] };
    const options = plotOptions({
      width,
      height,
      isLog,
      strokes,
      onSelect: (range) => zoom(range),
      onHover: setHoveredStep,
    });
    const plot = new uPlot(options, [[], ...strokes.map(() => [])], boxRef.current);
    plotRef.current = plot;
    return () => {
      plotRef.current = null;
      plot.destroy();
    };
  }, [look, width, height, isLog]);

  useEffect(() => {
    const plot = plotRef.current;
    const curves = layers.map((layer) => layer.curve);
    plot?.batch(() => {
      plot.setData(plotData(curves, [first, last], width, isLog));
      plot.setScale("x", { min: first, max: last });
    });
  }, [look, width, height, isLog, layers, first, last]);

  const summaries = lines.map(
    ({ label, curve: { values } }) => `${label} from ${formatMetric(values[0])} to ${formatMetric(values.at(-1))}`,
  );
  return (
    <figure className="chart" aria-label={title}>
      <figcaption>{title}</figcaption>
      <div
        ref={boxRef}
        role="img"
        aria-label={summaries.join("; ")}
        style={{ height }}
        onDoubleClick={() => onZoom(null)}
      />
      <ul className="chart-legend small">
        {lines.map(({ label, color, curve }) => {
          const index = nearestIndex(curve, hoveredStep ?? last);
          return (
            <li key={color}>
              <Swatch color={color} />
              <bdi className="truncate" title={label}>
                {label}
              </bdi>
              <strong>{formatMetric(curve.values[index])}</strong>
              <span className="muted">step {formatCount(curve.steps[index])}</span>
            </li>
          );
        })}
      </ul>
    </figure>
  );
}
