import { useEffect, useEffectEvent } from "react";

/** Binds keys such as "/" or "ctrl+shift+z". Cmd counts as Ctrl. Plain keys do nothing in a form field. */
export function useShortcuts(actions: Record<string, () => void>) {
  const onKeyDown = useEffectEvent((event: KeyboardEvent) => {
    if (!(event.target instanceof Element) || event.altKey || document.querySelector("dialog[open]")) return;
    const hasControl = event.ctrlKey || event.metaKey;
    if (!hasControl && event.target.closest("input, select, textarea")) return;
    const modifiers = hasControl ? `ctrl+${event.shiftKey ? "shift+" : ""}` : "";
    const action = actions[modifiers + event.key.toLowerCase()];
    if (!action) return;
    event.preventDefault();
    action();
  });
  useEffect(() => {
    const listener = (event: KeyboardEvent) => onKeyDown(event);
    window.addEventListener("keydown", listener);
    return () => window.removeEventListener("keydown", listener);
  }, []);
}
