import { Store } from "../api/store";

const TOAST_MS = 4000;
let timer: ReturnType<typeof setTimeout> | undefined;

export const toastText = new Store("");

/** Confirm an action briefly. Errors belong in an ErrorNotice, which stays. */
export function toast(text: string): void {
  toastText.set(text);
  clearTimeout(timer);
  timer = setTimeout(() => {
    toastText.set("");
  }, TOAST_MS);
}
