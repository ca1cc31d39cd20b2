import type { ReactNode } from "react";

import { Select, Stack, Table } from "../ui";
import "./forms.css";

const COLUMNS_SHOWN_MAX = 400;

interface Props<Role extends string> {
  table: { columns: string[]; roles: Role[]; rows: string[][] };
  labels: Record<string, string>;
  onChoose: (index: number, role: Role) => void;
  children: ReactNode;
}

/** Shows a table's first rows, with a role selector above each column. */
export function RoleTable<Role extends string>({ table, labels, onChoose, children }: Props<Role>) {
  const columns = table.columns.slice(0, COLUMNS_SHOWN_MAX).map((name, index) => ({
    header: (
      <Stack gap={1}>
        {name}
        <Select
          aria-label={`Role of ${name}`}
          value={table.roles[index]}
          onChange={(event) => onChoose(index, event.target.value as Role)}
        >
          {Object.entries(labels).map(([role, label]) => (
            <option key={role} value={role}>
              {label}
            </option>
          ))}
        </Select>
      </Stack>
    ),
    cell: (row: string[]) => <span className={table.roles[index] ? undefined : "muted"}>{row[index]}</span>,
  }));
  return (
    <div className="forms-columns">
      <p className="muted small">
        {children} {columns.length < table.columns.length && `Only the first ${columns.length} columns are shown.`}
      </p>
      <Table label="First rows" rows={table.rows} rowKey={(_, index) => index} columns={columns} />
    </div>
  );
}
