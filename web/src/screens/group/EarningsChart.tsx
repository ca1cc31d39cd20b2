import { useState } from "react";
import { formatCyx, formatCyxAmount } from "../../ui";
import type { EarningsDay } from "./status";

export const SOURCES = [
  { field: "work_micro_cyx", label: "Work", color: "var(--series-1)" },
  { field: "inference_micro_cyx", label: "Inference", color: "var(--series-2)" },
  { field: "judging_micro_cyx", label: "Judging", color: "var(--series-3)" },
] as const;
const DAYS_PER_LABEL = 7;

/** Draws one stacked bar per day. The pointer or the arrow keys choose the day whose amounts the legend shows. */
export function EarningsChart({ days }: { days: EarningsDay[] }) {
  const lastIndex = days.length - 1;
  const [selectedIndex, select] = useState(lastIndex);
  const selection = days[selectedIndex];
  const maximum = Math.max(...days.map((day) => day.amounts.earned_micro_cyx));
  if (maximum <= 0 || !selection)
    return <p className="group-no-chart muted">Nothing was earned in the last {days.length} days.</p>;
  const top = axisTop(maximum);
  return (
    <div>
      <div className="group-chart">
        <div className="group-chart-axis muted small" aria-hidden>
          {[top, top / 2, 0].map((tick) => (
            <span key={tick}>{formatCyxAmount(tick)}</span>
          ))}
        </div>
        <div className="group-chart-days" role="radiogroup" aria-label={`Earnings of the last ${days.length} days`}>
          {days.map((day, index) => (
            <label
              key={day.day}
              onPointerEnter={() => {
                select(index);
              }}
            >
              <input
                type="radio"
                name="earnings-day"
                className="visually-hidden"
                aria-label={describeDay(day)}
                checked={index === selectedIndex}
                onChange={() => {
                  select(index);
                }}
              />
              {SOURCES.map(({ field, color }) => (
                <span key={field} style={{ height: `${(100 * day.amounts[field]) / top}%`, background: color }} />
              ))}
              {(lastIndex - index) % DAYS_PER_LABEL === 0 && (
                <time className="muted small">{index === lastIndex ? "Today" : formatDay(day)}</time>
              )}
            </label>
          ))}
        </div>
      </div>
      <p className="group-legend small">
        <strong>{describeDay(selection)}</strong>
        {SOURCES.map(({ field, label, color }) => (
          <span key={field}>
            <i style={{ background: color }} /> {label} {formatCyxAmount(selection.amounts[field])}
          </span>
        ))}
      </p>
    </div>
  );
}

/** Return a round number that is at least `maximum`, and whose half is round too. */
function axisTop(maximum: number): number {
  const step = 2 * 10 ** Math.floor(Math.log10(maximum));
  return step * Math.ceil(maximum / step);
}

function formatDay({ day }: EarningsDay): string {
  return new Date(`${day}T12:00`).toLocaleDateString("en-GB", { month: "short", day: "numeric" });
}

function describeDay(day: EarningsDay): string {
  return `${formatDay(day)}: ${formatCyx(day.amounts.earned_micro_cyx)}`;
}
