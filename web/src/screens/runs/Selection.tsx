// Ticking runs and jobs for a comparison.

import { ChartSpline } from "lucide-react";

import { Button, Checkbox, LinkButton, Row } from "../../ui";
import { COMPARED_MAX, usePreferences } from "./preferences";

export function CompareBox({ id, title }: { id: string; title: string }) {
  const [{ selected }, update] = usePreferences();
  const isSelected = selected.includes(id);
  return (
    <Checkbox
      label={null}
      aria-label={`Compare ${title}`}
      checked={isSelected}
      disabled={!isSelected && selected.length >= COMPARED_MAX}
      onChange={() => update({ selected: isSelected ? selected.filter((other) => other !== id) : [...selected, id] })}
    />
  );
}

export function CompareButtons() {
  const [{ selected }, update] = usePreferences();
  if (!selected.length) return <span className="muted small">Tick up to {COMPARED_MAX} to compare them</span>;
  const query = new URLSearchParams(selected.map((id) => ["run", id]));
  return (
    <Row>
      <Button variant="ghost" onClick={() => update({ selected: [] })}>
        Clear
      </Button>
      <LinkButton icon={ChartSpline} href={`#/runs/compare?${query.toString()}`}>
        Compare {selected.length}
      </LinkButton>
    </Row>
  );
}
