import { X } from "lucide-react";
import { type ReactNode, useId, useLayoutEffect, useRef } from "react";

import { useAction } from "../api";
import { Button, IconButton } from "./buttons";
import { classNames } from "./classNames";
import { Row, Stack } from "./layout";
import { ErrorNotice } from "./states";

interface DialogProps {
  title: ReactNode;
  onClose: () => void;
  actions?: ReactNode;
  wide?: boolean;
  children?: ReactNode;
}

interface ConfirmProps extends Pick<DialogProps, "title" | "onClose" | "children"> {
  confirmLabel: string;
  danger?: boolean;
  onConfirm: () => unknown;
}

/** A modal dialog. The browser keeps the focus inside it, and returns the focus when it closes. */
export function Dialog({ open, ...props }: DialogProps & { open: boolean }) {
  return open && <OpenDialog {...props} />;
}

function OpenDialog({ title, onClose, actions, wide, children }: DialogProps) {
  const titleId = useId();
  const dialogRef = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => {
    const dialog = dialogRef.current;
    dialog?.showModal();
    return () => dialog?.close();
  }, []);
  return (
    <dialog
      ref={dialogRef}
      className={classNames("ui-dialog", wide && "ui-dialog-wide")}
      aria-labelledby={titleId}
      onCancel={(event) => {
        if (event.target !== event.currentTarget) return; // A file picker or an inner dialog was cancelled.
        event.preventDefault();
        onClose();
      }}
    >
      <h2 id={titleId}>{title}</h2>
      <Stack className="ui-dialog-body">{children}</Stack>
      {actions && (
        <Row justify="end" className="ui-dialog-actions">
          {actions}
        </Row>
      )}
      <IconButton icon={X} label="Close" className="ui-dialog-close" onClick={onClose} />
    </dialog>
  );
}

/** Asks before an action. It closes when `onConfirm` succeeds, and shows the error when it fails. */
export function ConfirmDialog({ open, ...props }: ConfirmProps & { open: boolean }) {
  return open && <OpenConfirmDialog {...props} />;
}

function OpenConfirmDialog({ title, confirmLabel, danger, onConfirm, onClose, children }: ConfirmProps) {
  const action = useAction(async () => {
    await onConfirm();
    onClose();
  });
  const actions = (
    <>
      <Button onClick={onClose}>Go back</Button>
      <Button variant={danger ? "danger" : "primary"} busy={action.busy} onClick={action.run}>
        {confirmLabel}
      </Button>
    </>
  );
  return (
    <OpenDialog title={title} onClose={onClose} actions={actions}>
      <div>{children}</div>
      <ErrorNotice error={action.error} />
    </OpenDialog>
  );
}
