// The uPlot options and data of a line chart.

import uPlot from "uplot";
import "uplot/dist/uPlot.min.css";

import { cssColor, formatCount, formatNumber } from "../ui";
import { type Curve, type StepRange, thinned } from "./curve";

export interface Stroke {
  /** The number of a `--series-N` colour. */
  color: number;
  isFaint: boolean;
  isMarked: boolean;
  /** Has many points per pixel. A browser draws such a line much faster if it is one pixel wide. */
  isDense: boolean;
}

interface PlotSettings {
  width: number;
  height: number;
  isLog: boolean;
  strokes: Stroke[];
  onSelect: (range: StepRange) => void;
  onHover: (step: number | null) => void;
}

const MARKED_POINTS_MAX = 60;
const SELECTION_MIN_PX = 6;
const WHOLE_INCREMENTS = Array.from({ length: 10 }, (_, power) => [1, 2, 5].map((digit) => digit * 10 ** power)).flat();

export function plotData(curves: Curve[], range: StepRange, width: number, isLog: boolean): uPlot.AlignedData {
  return uPlot.join(
    curves.map((curve) => {
      const { steps, values } = thinned(curve, range, width);
      return [steps, isLog ? values.map((value) => (value > 0 ? value : null)) : values];
    }),
  );
}

/** Widen a range to the next grid lines of a logarithmic axis, such as 5.2 to 5.6 to the lines at 5 and 6. */
function logRange(low: number, high: number): [number, number] {
  const unit = (value: number) => 10 ** Math.floor(Math.log10(value));
  return [Math.floor(low / unit(low)) * unit(low) || low, (Math.floor(high / unit(high)) + 1) * unit(high)];
}

function seriesOf({ color, isFaint, isMarked, isDense }: Stroke): uPlot.Series {
  const stroke = cssColor(`--series-${color}`);
  const show = (plot: uPlot, index: number) => {
    const count = Array.from(plot.data[index] ?? []).filter((value) => typeof value === "number").length;
    return count <= (isMarked ? MARKED_POINTS_MAX : 1);
  };
  return { stroke, width: isDense ? 1 : 1.5, alpha: isFaint ? 0.4 : 1, points: { show, size: 6, fill: stroke } };
}

export function plotOptions({ width, height, isLog, strokes, onSelect, onHover }: PlotSettings): uPlot.Options {
  const axis: uPlot.Axis = {
    stroke: cssColor("--text-muted"),
    font: `12px ${getComputedStyle(document.body).fontFamily}`,
    grid: { stroke: cssColor("--border"), width: 1 },
    ticks: { show: false },
  };
  const valueLabels = (_: uPlot, ticks: (number | null)[]) =>
    ticks.map((tick) => (tick === null ? "" : formatNumber(tick)));
  const select = (plot: uPlot) => {
    const { left, width: selectedWidth } = plot.select;
    plot.setSelect({ left: 0, top: 0, width: 0, height: 0 }, false);
    if (selectedWidth >= SELECTION_MIN_PX)
      onSelect([plot.posToVal(left, "x"), plot.posToVal(left + selectedWidth, "x")]);
  };
  const hover = (plot: uPlot) => {
    const { left = -1 } = plot.cursor;
    onHover(left < 0 ? null : plot.posToVal(left, "x"));
  };
  return {
    width,
    height,
    pxAlign: 0, // Whole pixels would make steps of a gentle slope.
    padding: [8, 26, 0, 0],
    legend: { show: false },
    cursor: { y: false, points: { show: false }, drag: { setScale: false }, bind: { dblclick: () => null } },
    scales: {
      x: { time: false },
      y: isLog ? { distr: 3, range: (_, low, high) => logRange(low || 1, high || 1) } : {},
    },
    axes: [
      {
        ...axis,
        size: 24,
        space: 72,
        incrs: WHOLE_INCREMENTS,
        values: (_, ticks) => ticks.map((tick) => formatCount(tick)),
      },
      { ...axis, size: 58, space: 36, values: valueLabels },
    ],
    series: [{}, ...strokes.map(seriesOf)],
    hooks: { setSelect: [select], setCursor: [hover] },
  };
}
