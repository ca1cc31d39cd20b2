import { type Dispatch, type SetStateAction, use, useCallback, useEffect, useState } from "react";

import { access } from "./access";
import { type DraftState, DraftSync } from "./draftSync";
import type { ApiError } from "./errors";
import { Store, useStore } from "./store";

const drafts = new Map<string, DraftSync>();

export const loadedDraftCount = new Store(0);
/** Why the server refuses a draft, if it does. The frame shows it, whichever screen is open. */
export const draftRefusal = new Store<ApiError | null>(null);

function draftNamed(name: string): DraftSync {
  const { workspace } = access.get();
  const id = `${workspace}/${name}`;
  let draft = drafts.get(id);
  if (!draft) {
    draft = new DraftSync(workspace, name);
    drafts.set(id, draft);
    draft.state.subscribe(updateRefusal);
    void draft.loading.then(() => {
      loadedDraftCount.set(loadedDraftCount.get() + 1);
    });
  }
  return draft;
}

function updateRefusal(): void {
  const errors = [...drafts.values()].map((draft) => draft.state.get().error);
  draftRefusal.set(errors.find((error) => error && !error.offline) ?? null);
}

/** Hold JSON state as `useState` does, but on the server. The component suspends until the draft is loaded. */
export function useDraft<T>(name: string, initial: T | (() => T)): [T, Dispatch<SetStateAction<T>>, DraftState] {
  const draft = draftNamed(name);
  const [initialValue] = useState(initial);
  const version = useStore(draft.version);
  const state = useStore(draft.state);
  const setValue = useCallback(
    (update: SetStateAction<T>) => {
      const current = draft.version.get();
      const previous = current.edited_at_ms ? (current.value as T) : initialValue;
      const value = typeof update === "function" ? (update as (previous: T) => T)(previous) : update;
      if (!Object.is(value, previous)) draft.edit(value);
    },
    [draft, initialValue],
  );
  useEffect(() => {
    const refresh = () => void draft.refresh();
    refresh();
    addEventListener("focus", refresh);
    return () => {
      removeEventListener("focus", refresh);
    };
  }, [draft]);
  if (!draft.isLoaded) use(draft.loading);
  return [version.edited_at_ms ? (version.value as T) : initialValue, setValue, state];
}

export function deleteDraft(name: string): Promise<void> {
  return draftNamed(name).delete();
}

/** Save all drafts when the user leaves, and ask first if an edit could be stored nowhere. */
export function saveDraftsOnLeave(): void {
  const flush = () => {
    for (const draft of drafts.values()) draft.flush();
  };
  addEventListener("pagehide", flush);
  addEventListener("blur", flush);
  document.addEventListener("visibilitychange", flush);
  addEventListener("beforeunload", (event) => {
    if ([...drafts.values()].some((draft) => draft.state.get().status === "unsaved")) event.preventDefault();
  });
}
