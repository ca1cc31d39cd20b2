import { Lock } from "lucide-react";
import { useAccess } from "../../api";
import { Prose } from "../../ui";

/** Stands in for a missing control, and says why it is missing. */
export function Unavailable({ reason }: { reason: string }) {
  return (
    <p className="group-unavailable muted small">
      <Lock size={14} aria-hidden />
      <span>
        <Prose text={reason} />
      </span>
    </p>
  );
}

/** Tells everybody but the owner how to reach the controls. */
export function OwnerOnly() {
  const { level } = useAccess();
  if (level === "owner") return null;
  const cause = level === "readonly" ? "This port is read-only." : "The controls need the owner key of this home.";
  return (
    <Unavailable
      reason={`${cause} To invite or remove members, pause a node or run the checks, its owner uses \`cyxnode studio\`.`}
    />
  );
}
