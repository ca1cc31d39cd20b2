import { Clock, Hourglass, Pause, Play } from "lucide-react";
import { useState } from "react";
import { api, type Schemas, useAction } from "../../api";
import { Button, ErrorNotice, Prose, Row } from "../../ui";
import type { Controls, NodeRules } from "./group";
import { HoursDialog } from "./HoursDialog";

/** Pauses and resumes one of the home's nodes, and sets its hours. */
export function NodeControls({ rules, controls }: { rules: NodeRules; controls: Controls }) {
  const [isEditingHours, setEditingHours] = useState(false);

  async function apply(change: Promise<unknown>) {
    await change;
    controls.reload();
  }

  const command = useAction((verb: "pause" | "resume", body?: Schemas["PauseFields"]) =>
    apply(
      verb === "pause"
        ? api.post("/v1/group/nodes/{name}/pause", { name: rules.name, body })
        : api.post("/v1/group/nodes/{name}/resume", { name: rules.name }),
    ),
  );
  const isPaused = rules.pause === "now";
  const isDraining = rules.pause === "after_job";
  // Each button changes its label in place, so that it keeps the keyboard focus.
  return (
    <>
      <Row gap={2}>
        <Button
          size="small"
          icon={isPaused ? Play : Pause}
          title={isPaused ? undefined : "Running jobs save a checkpoint and free the device"}
          onClick={() => {
            command.run(isPaused ? "resume" : "pause");
          }}
        >
          {isPaused ? "Resume" : "Pause now"}
        </Button>
        {!isPaused && (
          <Button
            size="small"
            icon={isDraining ? Play : Hourglass}
            onClick={() => {
              if (isDraining) command.run("resume");
              else command.run("pause", { after_job: true });
            }}
          >
            {isDraining ? "Resume" : "Pause after the job"}
          </Button>
        )}
        <Button
          size="small"
          icon={Clock}
          onClick={() => {
            setEditingHours(true);
          }}
        >
          Hours: {rules.hours?.replace("-", "–") ?? "always"}
        </Button>
      </Row>
      <div className="group-notes muted small" role="status">
        {isDraining && <p>Running jobs finish, and no other job starts until you resume.</p>}
        {rules.notes.map((note) => (
          <p key={note}>
            <Prose text={note} />
          </p>
        ))}
      </div>
      <ErrorNotice error={command.error} />
      {isEditingHours && (
        <HoursDialog
          rules={rules}
          timezone={controls.group.timezone}
          onSave={(hours) => apply(api.put("/v1/group/nodes/{name}/hours", { name: rules.name, body: { hours } }))}
          onClose={() => {
            setEditingHours(false);
          }}
        />
      )}
    </>
  );
}
