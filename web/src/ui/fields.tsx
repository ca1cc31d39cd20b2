import { type AriaAttributes, type ComponentProps, createContext, type ReactNode, use, useId } from "react";

import { classNames } from "./classNames";
import { Prose } from "./data";

const ControlAttributes = createContext<AriaAttributes & { id?: string }>({});

interface FieldProps {
  label: ReactNode;
  help?: ReactNode;
  error?: ReactNode;
  className?: string;
  children: ReactNode;
}

const asProse = (content: ReactNode) => (typeof content === "string" ? <Prose text={content} /> : content);

/** Labels and describes the one Input, Select or TextArea inside it. */
export function Field({ label, help, error, className, children }: FieldProps) {
  const id = useId();
  const descriptions = [error ? `${id}-error` : "", help ? `${id}-help` : ""].join(" ").trim();
  const attributes = { id, "aria-invalid": Boolean(error), "aria-describedby": descriptions || undefined };
  return (
    <div className={classNames("ui-field", className)}>
      <label htmlFor={id}>{label}</label>
      <ControlAttributes value={attributes}>{children}</ControlAttributes>
      {error && (
        <div id={`${id}-error`} className="ui-field-error small" role="alert">
          {asProse(error)}
        </div>
      )}
      {help && (
        <div id={`${id}-help`} className="muted small">
          {asProse(help)}
        </div>
      )}
    </div>
  );
}

export function Input({ className, ...props }: ComponentProps<"input">) {
  return <input className={classNames("ui-control", className)} {...use(ControlAttributes)} {...props} />;
}

export function Select({ className, ...props }: ComponentProps<"select">) {
  return <select className={classNames("ui-control", className)} {...use(ControlAttributes)} {...props} />;
}

export function TextArea({ className, ...props }: ComponentProps<"textarea">) {
  return <textarea className={classNames("ui-control", className)} {...use(ControlAttributes)} {...props} />;
}

export function Checkbox({ label, ...props }: ComponentProps<"input"> & { label: ReactNode }) {
  return (
    <label className="ui-checkbox">
      <input type="checkbox" {...props} />
      {label}
    </label>
  );
}

interface SwitchProps {
  label: ReactNode;
  checked: boolean;
  disabled?: boolean;
  onChange: (checked: boolean) => void;
}

export function Switch({ onChange, ...props }: SwitchProps) {
  return (
    <Checkbox
      role="switch"
      className="ui-switch"
      onChange={(event) => {
        onChange(event.target.checked);
      }}
      {...props}
    />
  );
}
