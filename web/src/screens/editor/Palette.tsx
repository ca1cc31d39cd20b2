import { type KeyboardEvent, type RefObject, useEffect, useId, useRef, useState } from "react";
import { Input } from "../../ui";
import type { Catalogue, Operation } from "./types";
import { groupColor } from "./values";

export const DRAG_TYPE = "application/x-cyxnode-operation";

interface Props {
  ref: RefObject<HTMLElement | null>;
  catalogue: Catalogue;
  /** The node after which a chosen operation is inserted. */
  anchor: string;
  onAdd: (operation: Operation) => void;
}

/** The searchable list of operations. The arrow keys move through it while the search field keeps the focus. */
export function Palette({ ref, catalogue, anchor, onAdd }: Props) {
  const [query, setQuery] = useState("");
  const [activeIndex, setActiveIndex] = useState(0);
  const listId = useId();
  const list = useRef<HTMLDivElement>(null);
  const matches = search(catalogue.operations, query);
  const activeOperation = matches[activeIndex];
  const groupOf = (operation: Operation) => (query ? "Results" : operation.group);
  useEffect(() => {
    list.current?.scrollTo(0, 0);
  }, [query]);

  function changeQuery(text: string) {
    setQuery(text);
    setActiveIndex(0);
  }

  function add(operation: Operation) {
    onAdd(operation);
    if (query) changeQuery("");
  }

  function onKeyDown(event: KeyboardEvent) {
    if (!activeOperation) return;
    if (event.key === "Enter") add(activeOperation);
    if (event.key !== "ArrowDown" && event.key !== "ArrowUp") return;
    event.preventDefault();
    const index = (activeIndex + (event.key === "ArrowDown" ? 1 : matches.length - 1)) % matches.length;
    setActiveIndex(index);
    list.current?.querySelectorAll("[role=option]")[index]?.scrollIntoView({ block: "nearest" });
  }

  return (
    <section ref={ref} className="editor-palette" aria-label="Palette">
      <Input
        type="search"
        role="combobox"
        aria-label="Search operations"
        aria-expanded={matches.length > 0}
        aria-controls={listId}
        aria-activedescendant={activeOperation && listId + activeOperation.name}
        placeholder="Search operations"
        autoComplete="off"
        value={query}
        onChange={(event) => changeQuery(event.target.value)}
        onKeyDown={onKeyDown}
      />
      <p className="muted small truncate" role="status">
        {matches.length ? `Adds after ${anchor}` : "No operation matches."}
      </p>
      <div ref={list} id={listId} role="listbox" aria-label="Operations" tabIndex={-1}>
        {[...new Set(matches.map(groupOf))].map((group) => (
          <div key={group} role="group" aria-label={group}>
            <div className="editor-group" aria-hidden>
              {group}
            </div>
            {matches
              .filter((operation) => groupOf(operation) === group)
              .map((operation) => (
                <div
                  key={operation.name}
                  id={listId + operation.name}
                  role="option"
                  aria-selected={operation === activeOperation}
                  title={operation.description}
                  draggable
                  onDragStart={(event) => event.dataTransfer.setData(DRAG_TYPE, operation.name)}
                  onClick={() => add(operation)}
                >
                  <span className="editor-swatch" style={{ background: groupColor(catalogue, operation.group) }} />
                  {operation.name}
                  {query && <span className="muted small">{operation.description}</span>}
                </div>
              ))}
          </div>
        ))}
      </div>
    </section>
  );
}

/** Returns the operations that mention every word, beginning with the best matches of the name. */
function search(operations: Operation[], query: string): Operation[] {
  const words = query.toLowerCase().split(/\s+/).filter(Boolean);
  if (!words.length) return operations;
  const text = words.join("");
  const score = ({ name }: Operation) => {
    const lowerName = name.toLowerCase();
    return Number(lowerName === text) + Number(lowerName.startsWith(text)) + Number(lowerName.includes(text));
  };
  return operations
    .filter(({ name, group, description }) =>
      words.every((word) => `${name} ${group} ${description}`.toLowerCase().includes(word)),
    )
    .sort((first, second) => score(second) - score(first));
}
