// Keeps one draft in step with the server. An edit stays in the browser's storage until the server has it, and of two
// versions the one that was edited later wins.

import { access } from "./access";
import { api } from "./client";
import { type ApiError, toApiError } from "./errors";
import type { Schemas } from "./routes";
import { readLocal, writeLocal } from "./storage";
import { Store } from "./store";

/** A draft that was never edited has the time 0. */
type Version = Schemas["DraftOutput"];

export interface DraftState {
  /** "local" means that only this browser has the latest edit, and "unsaved" that only this tab has it. */
  status: "saved" | "saving" | "local" | "unsaved";
  error: ApiError | null;
}

const PATH = "/v1/studio/drafts/{name}";
const NO_VERSION: Version = { value: null, edited_at_ms: 0 };
const SAVED: DraftState = { status: "saved", error: null };
const SAVING: DraftState = { status: "saving", error: null };
const SAVE_DELAY_MS = 500;
const RETRY_MS = 2000;
const TIMEOUT_MS = 30_000;
/** Such a draft is cheap to store on every keystroke, and fits the 64 KiB of a request that outlives its page. */
const SMALL_DRAFT_CHARS = 20_000;

const isTemporary = (error: ApiError) => error.offline || [401, 408, 429, 503].includes(error.status);

export class DraftSync {
  readonly version = new Store(NO_VERSION);
  readonly state = new Store(SAVED);
  readonly loading: Promise<void>;
  isLoaded = false;

  readonly #workspace: string;
  readonly #name: string;
  readonly #backupName: string;
  #savedAtMs = 0;
  #isSmall = true;
  #isSaveScheduled = false;
  #saving = Promise.resolve();

  /** Without a `workspace` the port is read-only, and the draft stays in the browser. */
  constructor(workspace: string, name: string) {
    this.#workspace = workspace;
    this.#name = name;
    this.#backupName = `draft.${workspace}.${name}`;
    this.version.set(this.#readBackup());
    this.loading = this.#load();
  }

  get #isDirty(): boolean {
    return this.version.get().edited_at_ms > this.#savedAtMs;
  }

  get #isSignedIn(): boolean {
    return this.#workspace !== "" && this.#workspace === access.get().workspace;
  }

  edit(value: unknown): void {
    // An edit is later than the version that it changes, even if that came from a device whose clock is ahead.
    const editedAtMs = Math.max(Date.now(), this.version.get().edited_at_ms + 1);
    this.version.set({ value: value ?? null, edited_at_ms: editedAtMs });
    if (this.#isSmall || !this.#workspace) this.#writeBackup();
    this.#scheduleSave(SAVE_DELAY_MS);
  }

  /** Save at once, because the page may be closing. */
  flush(): void {
    if (this.#isDirty && this.#workspace) void this.#save(true);
  }

  /** Take over what another tab or device has saved. Returns the error if that fails. */
  async refresh(): Promise<ApiError | null> {
    if (!this.#isSignedIn) return null;
    try {
      const stored = await api.get(PATH, { name: this.#name, signal: AbortSignal.timeout(TIMEOUT_MS) });
      if (stored.edited_at_ms > this.version.get().edited_at_ms) this.version.set(stored);
      this.#markSaved(stored.edited_at_ms);
      return null;
    } catch (error) {
      return toApiError(error);
    }
  }

  async delete(): Promise<void> {
    await this.loading;
    const deletion = this.#saving.then(async () => {
      if (this.#isSignedIn) await api.delete(PATH, { name: this.#name });
      writeLocal(this.#backupName, null);
      this.#savedAtMs = 0;
      this.version.set(NO_VERSION);
      this.state.set(SAVED);
    });
    this.#saving = deletion.catch(() => undefined); // The caller gets the error.
    await deletion;
  }

  async #load(): Promise<void> {
    let error = await this.refresh();
    // Starting from an empty form would overwrite the stored draft once the server is back.
    while (this.#workspace && !this.#isDirty && (error ? isTemporary(error) : !this.#isSignedIn)) {
      await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
      error = await this.refresh();
    }
    if (error) this.state.set({ status: "local", error });
    this.isLoaded = true;
    this.#scheduleSave(0);
  }

  #scheduleSave(delayMs: number): void {
    if (!this.#isDirty || !this.#workspace) return;
    if (this.state.get() === SAVED) this.state.set(SAVING);
    if (this.#isSaveScheduled) return;
    this.#isSaveScheduled = true;
    setTimeout(() => {
      this.#saving = this.#saving.then(() => {
        this.#isSaveScheduled = false;
        return this.#save(false);
      });
    }, delayMs);
  }

  async #save(isClosing: boolean): Promise<void> {
    if (!this.#isDirty) return;
    const version = this.version.get();
    const status = this.#writeBackup() ? "local" : "unsaved";
    if (!this.#isSignedIn) {
      this.state.set({ status, error: null });
      this.#scheduleSave(RETRY_MS);
      return;
    }
    try {
      const options = { keepalive: isClosing && this.#isSmall, signal: AbortSignal.timeout(TIMEOUT_MS) };
      const stored = await api.put(PATH, { name: this.#name, body: version, ...options });
      this.#markSaved(version.edited_at_ms);
      if (stored.edited_at_ms > version.edited_at_ms) await this.refresh();
    } catch (cause) {
      const error = toApiError(cause);
      if (version.edited_at_ms <= this.#savedAtMs) return; // Another request has saved it meanwhile.
      this.state.set({ status, error });
      if (isTemporary(error)) this.#scheduleSave(RETRY_MS);
    }
  }

  #markSaved(editedAtMs: number): void {
    this.#savedAtMs = Math.max(this.#savedAtMs, editedAtMs);
    if (this.#readBackup().edited_at_ms <= this.#savedAtMs) writeLocal(this.#backupName, null);
    if (!this.#isDirty) this.state.set(SAVED);
  }

  #readBackup(): Version {
    try {
      return { ...NO_VERSION, ...(JSON.parse(readLocal(this.#backupName) ?? "{}") as Partial<Version>) };
    } catch {
      return NO_VERSION; // A damaged copy leaves the server's version in force.
    }
  }

  #writeBackup(): boolean {
    const version = this.version.get();
    if (this.#readBackup().edited_at_ms > version.edited_at_ms) return true; // Another tab has a later edit.
    const text = JSON.stringify(version);
    this.#isSmall = text.length <= SMALL_DRAFT_CHARS;
    return writeLocal(this.#backupName, text);
  }
}
