import { ChevronLeft, ChevronRight, RotateCcw, ZoomIn, ZoomOut } from "lucide-react";
import { useDeferredValue, useState } from "react";

import { formatCount, IconButton, Row, Stack, Switch } from "../ui";
import { movedRange, type StepRange, stepRange } from "./curve";
import { type Line, LineChart } from "./LineChart";

export interface Chart {
  title: string;
  lines: Line[];
}

export interface ChartView {
  smoothing: number;
  isLog: boolean;
}

interface ChartGroupProps {
  charts: Chart[];
  view: ChartView;
  onViewChange: (view: ChartView) => void;
}

const SMOOTHINGS = [0, 0.3, 0.5, 0.6, 0.7, 0.8, 0.9, 0.95, 0.98, 0.99, 0.995, 0.999];
const MOVES = [
  { icon: ChevronLeft, label: "Earlier steps", scale: 1, shift: -0.5 },
  { icon: ChevronRight, label: "Later steps", scale: 1, shift: 0.5 },
  { icon: ZoomIn, label: "Zoom in", scale: 0.5, shift: 0 },
  { icon: ZoomOut, label: "Zoom out", scale: 2, shift: 0 },
  { icon: RotateCcw, label: "Show all steps", scale: Infinity, shift: 0 },
];

/** Shows charts that share their zoom and smoothing. The first one is the largest. */
export function ChartGroup({ charts, view, onViewChange }: ChartGroupProps) {
  const [zoom, setZoom] = useState<StepRange | null>(null);
  const smoothing = useDeferredValue(view.smoothing);
  const whole = stepRange(charts.flatMap((chart) => chart.lines.map((line) => line.curve)));
  const range = (zoom && movedRange(zoom, whole, 1)) ?? whole;
  return (
    <Stack gap={3}>
      <Row justify="between" className="small">
        <Row gap={4}>
          <label className="chart-slider">
            Smoothing
            <input
              type="range"
              max={SMOOTHINGS.length - 1}
              value={SMOOTHINGS.indexOf(view.smoothing)}
              aria-valuetext={String(view.smoothing)}
              onChange={(event) => onViewChange({ ...view, smoothing: SMOOTHINGS[event.target.valueAsNumber] ?? 0 })}
            />
            <span className="muted" aria-hidden>
              {view.smoothing || "off"}
            </span>
          </label>
          <Switch label="Log scale" checked={view.isLog} onChange={(isLog) => onViewChange({ ...view, isLog })} />
        </Row>
        <Row gap={1}>
          <span className="muted chart-range" role="status">
            {zoom ? `Steps ${formatCount(range[0])} to ${formatCount(range[1])}` : <span>Drag to zoom</span>}
          </span>
          {MOVES.map(({ icon, label, scale, shift }) => (
            <IconButton
              key={label}
              size="small"
              icon={icon}
              label={label}
              onClick={() => setZoom(movedRange(range, whole, scale, shift))}
            />
          ))}
        </Row>
      </Row>
      <div className="chart-grid">
        {charts.map((chart, index) => (
          <LineChart
            key={chart.title}
            {...chart}
            range={range}
            smoothing={smoothing}
            isLog={view.isLog}
            height={index ? 160 : 280}
            onZoom={setZoom}
          />
        ))}
      </div>
    </Stack>
  );
}
