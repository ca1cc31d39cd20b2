import { Badge } from "../../ui";

const TONES: Partial<Record<string, "accent" | "good" | "warn" | "bad">> = {
  online: "good",
  idle: "good",
  ready: "good",
  busy: "accent",
  working: "accent",
  judging: "accent",
  running: "accent",
  downloading: "accent",
  paused: "warn",
  "waiting for a juror": "warn",
  missing: "bad",
  incompatible: "bad",
  offline: "bad",
  stopped: "bad",
  "worker offline": "bad",
};

/** Shows the state of a provider, a node or a queued job. */
export function StateBadge({ state }: { state: string }) {
  return (
    <Badge tone={TONES[state] ?? "neutral"} dot>
      {state}
    </Badge>
  );
}
