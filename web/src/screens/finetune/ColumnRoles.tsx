/** Shows a table's first rows with a role selector above each column, and confirms the server's guess. */

import { useEffect, useEffectEvent, useState } from "react";

import type { Schemas } from "../../api";
import { RoleTable } from "../../forms/RoleTable";

const ROLES = {
  "": "Not used",
  prompt: "Prompt",
  answer: "Answer",
  system: "System message",
  rejected: "Rejected answer",
  text: "Plain text",
  messages: "Conversation",
};
const SHARED_ROLES = ["prompt", "text"];

type TableHead = Schemas["TableHead"];

interface Props {
  /** Missing while the server reads the file with new roles. */
  table: TableHead | null | undefined;
  onChange: (columns: string[] | undefined, isGuess?: boolean) => void;
}

function settingOf({ columns, roles }: TableHead): string[] | undefined {
  const pairs = columns.flatMap((column, index) => (roles[index] ? [`${column}=${roles[index]}`] : []));
  return pairs.length ? pairs : undefined;
}

export function ColumnRoles({ table, onChange }: Props) {
  const [shownTable, setShownTable] = useState(table);
  const [lastTable, setLastTable] = useState(table);
  if (table !== lastTable) {
    setLastTable(table);
    if (table) setShownTable(table);
  }
  const confirm = useEffectEvent((guess: TableHead) => onChange(settingOf(guess), true));
  useEffect(() => {
    if (table?.is_guess && table.roles.some(Boolean)) confirm(table);
  }, [table]);
  if (!shownTable) return null;

  const choose = (chosenIndex: number, chosenRole: string) => {
    const roles = shownTable.roles.map((role) => (role === chosenRole && !SHARED_ROLES.includes(role) ? "" : role));
    roles[chosenIndex] = chosenRole;
    setShownTable({ ...shownTable, roles });
    onChange(settingOf({ ...shownTable, roles }));
  };
  return (
    <RoleTable table={shownTable} labels={ROLES} onChoose={choose}>
      Check the role of each column. The model learns to give the answer to the prompt.
    </RoleTable>
  );
}
