import type { Key, ReactNode } from "react";

import { classNames } from "./classNames";

export type Tone = "neutral" | "accent" | "good" | "warn" | "bad";

export interface Column<T> {
  header: ReactNode;
  cell: (row: T) => ReactNode;
  numeric?: boolean;
  /** Hides the column on phones. */
  secondary?: boolean;
}

interface TableProps<T> {
  label: string;
  rows: readonly T[];
  rowKey: (row: T, index: number) => Key;
  columns: readonly Column<T>[];
  empty?: ReactNode;
}

export function Table<T>({ label, rows, rowKey, columns, empty }: TableProps<T>) {
  if (!rows.length && empty) return typeof empty === "string" ? <p className="ui-table-empty">{empty}</p> : empty;
  const classes = columns.map((column) => classNames(column.numeric && "numeric", column.secondary && "ui-secondary"));
  return (
    <div className="ui-table">
      <table aria-label={label}>
        <thead>
          <tr>
            {columns.map((column, index) => (
              <th key={index} scope="col" className={classes[index]}>
                {column.header}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {rows.map((row, rowIndex) => (
            <tr key={rowKey(row, rowIndex)}>
              {columns.map((column, index) => (
                <td key={index} className={classes[index]}>
                  {column.cell(row)}
                </td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}

/** Lists pairs of a label and its value. */
export function Facts({ items }: { items: readonly (readonly ReactNode[])[] }) {
  return (
    <dl className="ui-facts">
      {items.map(([label, value], index) => (
        <div key={index}>
          <dt>{label}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}

export function Stat({
  label,
  value,
  unit,
  hint,
}: {
  label: string;
  value: ReactNode;
  unit?: ReactNode;
  hint?: ReactNode;
}) {
  return (
    <div className="ui-stat" role="group" aria-label={label}>
      <div className="muted small">{label}</div>
      <div>
        <strong>{value}</strong> {unit && <span className="muted small">{unit}</span>}
      </div>
      {hint && <div className="muted small">{hint}</div>}
    </div>
  );
}

/** A bar for a fraction from 0 to 1, or for null if the amount of work is unknown. */
export function Progress({
  label,
  value,
  tone = "accent",
}: {
  label: string;
  value: number | null;
  tone?: Tone | undefined;
}) {
  const percent = value === null ? undefined : Math.round(100 * Math.min(1, Math.max(0, value)));
  return (
    <div className="ui-progress" data-tone={tone} role="progressbar" aria-label={label} aria-valuenow={percent}>
      <div style={{ width: `${String(percent ?? 100)}%` }} />
    </div>
  );
}

interface BadgeProps {
  tone?: Tone | undefined;
  dot?: boolean;
  title?: string | undefined;
  children: ReactNode;
}

export function Badge({ tone = "neutral", dot, title, children }: BadgeProps) {
  return (
    <span className="ui-badge" data-tone={tone} title={title}>
      {dot && <span className="ui-dot" />}
      {children}
    </span>
  );
}

/** Shows a message of the server as text, with its `backticked` parts as code. */
export function Prose({ text }: { text: string }) {
  return (
    <span>{text.split(/`([^`]+)`/).map((part, index) => (index % 2 ? <code key={index}>{part}</code> : part))}</span>
  );
}
