// The API key. It arrives in the address's fragment, which a browser sends to no server.

import { readLocal, writeLocal } from "./storage";
import { Store } from "./store";

export const apiKey = new Store(readLocal("key") ?? "");

/** Whether `text` can be sent in a header. */
export const isKeyText = (text: string): boolean => /^[!-~]{1,256}$/.test(text);

/** Keep the key for later visits. This waits until the server has accepted it, so an old link signs nobody out. */
export function rememberKey(): void {
  writeLocal("key", apiKey.get());
}

export function signOut(): void {
  writeLocal("key", null);
  location.reload();
}

/** Take the key from `#KEY`, `#key=KEY` or `#/screen?key=KEY`, and remove it from the address. */
export function takeKeyFromAddress(): void {
  const address = location.hash.slice(1).replace(/^(key=)?cyx-/, "?key=cyx-");
  const [path = "", search] = address.split(/\?(.*)/);
  const query = new URLSearchParams(search);
  const key = query.get("key");
  if (key === null) return;
  query.delete("key");
  const route = query.size ? `${path}?${query.toString()}` : path;
  history.replaceState(null, "", route ? `#${route}` : location.pathname);
  if (isKeyText(key)) apiKey.set(key);
}
