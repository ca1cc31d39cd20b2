import { useId, useState } from "react";
import { useAction } from "../../api";
import { Button, Dialog, ErrorNotice, Field, Grid, Input, Stack, Switch } from "../../ui";
import type { NodeRules } from "./group";

interface Props {
  rules: NodeRules;
  timezone: string;
  onSave: (hours: string | null) => Promise<void>;
  onClose: () => void;
}

/** Edits the time of day in which a node works. */
export function HoursDialog({ rules, timezone, onSave, onClose }: Props) {
  // A time input knows midnight only as 00:00.
  const [savedStart = "22:00", savedEnd = "07:00"] = rules.hours?.replace("24:00", "00:00").split("-") ?? [];
  const [isLimited, setLimited] = useState(rules.hours !== null);
  const [start, setStart] = useState(savedStart);
  const [end, setEnd] = useState(savedEnd);
  const formId = useId();
  const save = useAction(async () => {
    await onSave(isLimited ? `${start}-${end}` : null);
    onClose();
  });
  return (
    <Dialog
      open
      title={`Hours of ${rules.name}`}
      onClose={onClose}
      actions={
        <>
          <Button onClick={onClose}>Cancel</Button>
          <Button variant="primary" type="submit" form={formId} busy={save.busy}>
            Save
          </Button>
        </>
      }
    >
      <form
        id={formId}
        onSubmit={(event) => {
          event.preventDefault();
          save.run();
        }}
      >
        <Stack>
          <Switch label="Work only at certain hours" checked={isLimited} onChange={setLimited} />
          <Grid min={130}>
            <Field label="From">
              <Input
                type="time"
                required
                disabled={!isLimited}
                value={start}
                onChange={(event) => {
                  setStart(event.target.value);
                }}
              />
            </Field>
            <Field label="Until">
              <Input
                type="time"
                required
                disabled={!isLimited}
                value={end}
                onChange={(event) => {
                  setEnd(event.target.value);
                }}
              />
            </Field>
          </Grid>
          <p className="muted small">
            The times are those of the node's machine ({timezone}), and may span midnight. Outside them the node pauses
            its jobs. It does not wake a sleeping PC.
          </p>
          <ErrorNotice error={save.error} />
        </Stack>
      </form>
    </Dialog>
  );
}
