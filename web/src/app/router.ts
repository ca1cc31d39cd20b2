// Routes are in the address's fragment, so the server needs to know only one page.

import { takeKeyFromAddress } from "../api/key";
import { Store, useStore } from "../api/store";

export interface Route {
  screen: string;
  /** The path's segments after the screen. */
  parts: string[];
  query: URLSearchParams;
}

function decodeSegment(segment: string): string {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment; // A stray percent sign stands for itself.
  }
}

function readRoute(): Route {
  takeKeyFromAddress();
  const [path = "", search] = location.hash.slice(1).split(/\?(.*)/);
  const [screen = "", ...parts] = path.split("/").filter(Boolean).map(decodeSegment);
  return { screen, parts, query: new URLSearchParams(search) };
}

export const route = new Store(readRoute());
addEventListener("hashchange", () => {
  route.set(readRoute());
});

export const useRoute = (): Route => useStore(route);

export function navigate(path: string, { replace = false } = {}): void {
  const hash = path.startsWith("#") ? path : `#${path}`;
  if (hash === location.hash) return;
  if (replace) history.replaceState(null, "", hash);
  else history.pushState(null, "", hash);
  route.set(readRoute());
}
