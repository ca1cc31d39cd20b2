import { Badge } from "../../ui";
import { toneOf } from "../tones";

/** Shows the state of a provider, a node or a queued job. */
export function StateBadge({ state }: { state: string }) {
  return (
    <Badge tone={toneOf(state)} dot>
      {state}
    </Badge>
  );
}
