// What the server allows this page. The server enforces it; the page only avoids offering what would be refused.

import { api, keyRefusals, online, request } from "./client";
import { type ApiError, toApiError } from "./errors";
import { apiKey, rememberKey } from "./key";
import type { Schemas } from "./routes";
import { readLocal } from "./storage";
import { Store, useStore } from "./store";

type AccessReport = Omit<Schemas["AccessReport"], "level"> & {
  level: Schemas["AccessReport"]["level"] | "readonly" | "unknown";
};

export interface Access {
  level: AccessReport["level"];
  canChange: boolean;
  isOwner: boolean;
  seesAll: boolean;
  keyName: string;
}

const RETRY_MS = 2000;
const isGateway = document.documentElement.hasAttribute("data-gateway") || import.meta.env.DEV;

export const access = new Store<AccessReport>({
  level: "unknown",
  key_name: "",
  workspace: "",
});
export const accessError = new Store<ApiError | null>(null);

export function useAccess(): Access {
  const { level, key_name: keyName } = useStore(access);
  const canChange = level === "owner" || level === "key" || level === "open";
  return { level, keyName, canChange, isOwner: level === "owner", seesAll: level !== "key" };
}

let retryTimer: ReturnType<typeof setTimeout> | undefined;

/** Ask a node's port or `cyxnode dashboard`, which have one key and only show the status. */
async function dashboardAccess(): Promise<AccessReport> {
  const { is_valid: isValid } = (await (await request("/dashboard/access")).json()) as { is_valid: boolean };
  return { level: isValid ? "readonly" : "none", key_name: "", workspace: "" };
}

export async function checkAccess(): Promise<void> {
  const key = apiKey.get();
  try {
    const report = await (isGateway ? api.get("/v1/studio/access") : dashboardAccess());
    if (key !== apiKey.get()) return;
    if (report.key_name || report.level === "readonly") rememberKey();
    accessError.set(null);
    access.set(report);
  } catch (error) {
    accessError.set(toApiError(error));
    clearTimeout(retryTimer);
    retryTimer = setTimeout(() => void checkAccess(), RETRY_MS);
  }
}

/** Check the access now, and again whenever the key changes or is refused, or the server comes back. */
export function watchAccess(): void {
  const check = () => void checkAccess();
  apiKey.subscribe(check);
  keyRefusals.subscribe(check);
  online.subscribe(() => {
    if (online.get()) check();
  });
  addEventListener("storage", (event) => {
    if (event.key === "cyxnode.key") apiKey.set(readLocal("key") ?? ""); // Another tab has signed in or out.
  });
  check();
}
