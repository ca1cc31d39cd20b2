import { readLocal, writeLocal } from "../api/storage";
import { Store, useStore } from "../api/store";

type Theme = "light" | "dark";

const darkQuery = matchMedia("(prefers-color-scheme: dark)");
const systemTheme = (): Theme => (darkQuery.matches ? "dark" : "light");
const theme = new Store(systemTheme());

export const useTheme = (): Theme => useStore(theme);

function applyTheme(name: Theme): void {
  document.documentElement.setAttribute("data-theme", name);
  theme.set(name);
}

/** Apply the user's theme, or follow the system's. */
export function watchTheme(): void {
  const update = () => {
    const choice = readLocal("theme");
    applyTheme(choice === "light" || choice === "dark" ? choice : systemTheme());
  };
  darkQuery.addEventListener("change", update);
  update();
}

/** Switch to the other theme. Switching back to the system's theme follows the system again. */
export function toggleTheme(): void {
  const name = theme.get() === "dark" ? "light" : "dark";
  writeLocal("theme", name === systemTheme() ? null : name);
  applyTheme(name);
}

/** Return the current value of a colour token, for drawing on a canvas. */
export function cssColor(token: string): string {
  return getComputedStyle(document.documentElement).getPropertyValue(token).trim();
}
