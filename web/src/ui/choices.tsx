// Controls that choose one of a few options. Each is one tab stop, and the arrow keys move within it.

import { type KeyboardEvent, type ReactNode, useId } from "react";

interface ChoiceProps<T> {
  label: string;
  options: readonly { value: T; label: ReactNode }[];
  value: T;
  onChange: (value: NoInfer<T>) => void;
}

function moveChoice(event: KeyboardEvent<HTMLButtonElement>): void {
  const buttons = [...(event.currentTarget.parentElement?.querySelectorAll("button") ?? [])];
  const index = buttons.indexOf(event.currentTarget);
  const target = { ArrowLeft: index - 1, ArrowRight: index + 1, Home: 0, End: -1 }[event.key];
  if (target === undefined) return;
  event.preventDefault();
  const button = buttons.at(target % buttons.length);
  button?.focus();
  button?.click();
}

function Options<T extends string | number>({
  options,
  value,
  onChange,
  panelId,
}: ChoiceProps<T> & { panelId?: string }) {
  const chosenIndex = options.findIndex((option) => option.value === value);
  return options.map((option, index) => {
    const isChosen = index === chosenIndex;
    const attributes = panelId
      ? {
          role: "tab",
          "aria-selected": isChosen,
          "aria-controls": panelId,
          id: isChosen ? `${panelId}-tab` : undefined,
        }
      : { role: "radio", "aria-checked": isChosen };
    return (
      <button
        key={option.value}
        type="button"
        tabIndex={index === Math.max(0, chosenIndex) ? 0 : -1}
        onKeyDown={moveChoice}
        onClick={() => {
          onChange(option.value);
        }}
        {...attributes}
      >
        {option.label}
      </button>
    );
  });
}

export function Segmented<T extends string | number>(props: ChoiceProps<T>) {
  return (
    <div className="ui-segmented" role="radiogroup" aria-label={props.label}>
      <Options {...props} />
    </div>
  );
}

export function Tabs<T extends string>({ children, ...props }: ChoiceProps<T> & { children?: ReactNode }) {
  const panelId = useId();
  return (
    <div className="ui-tabs">
      <div role="tablist" aria-label={props.label}>
        <Options {...props} panelId={panelId} />
      </div>
      <div role="tabpanel" id={panelId} aria-labelledby={`${panelId}-tab`}>
        {children}
      </div>
    </div>
  );
}
