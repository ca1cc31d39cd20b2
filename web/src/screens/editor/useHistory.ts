import { useCallback, useRef } from "react";
import { useDraft } from "../../api";
import { EMPTY_MODEL } from "./edits";
import { CONSEQUENCE, type Edit, type Model } from "./types";

const STEPS_MAX = 100;
const PAST_MAX_CHARACTERS = 400_000;
const GROUP_MS = 1_500;

/** The model, and its earlier and undone versions with the nearest first. */
interface History {
  model: Model;
  past: Model[];
  future: Model[];
}

const EMPTY_HISTORY: History = { model: EMPTY_MODEL, past: [], future: [] };

/** Keeps the model and its undo history in a draft on the server, so that both outlive the tab. */
export function useHistory() {
  const [history, setHistory, draft] = useDraft<History>("editor", EMPTY_HISTORY);
  const lastEdit = useRef({ group: "", time: 0 });

  const edit: Edit = useCallback(
    (change, group = "") => {
      const time = Date.now();
      const repeatsGroup = group !== "" && group === lastEdit.current.group && time - lastEdit.current.time < GROUP_MS;
      const continuesStep = repeatsGroup || group === CONSEQUENCE;
      lastEdit.current = { group, time };
      setHistory((current) => {
        const model = change(current.model);
        if (JSON.stringify(model) === JSON.stringify(current.model)) return current;
        return { model, past: continuesStep ? current.past : limited([current.model, ...current.past]), future: [] };
      });
    },
    [setHistory],
  );

  function travel(from: "past" | "future", to: "past" | "future") {
    lastEdit.current = { group: "", time: 0 };
    setHistory((current) => {
      const [model, ...rest] = current[from];
      return model ? { ...current, model, [from]: rest, [to]: [current.model, ...current[to]] } : current;
    });
  }

  return {
    model: history.model,
    draft,
    edit,
    canUndo: history.past.length > 0,
    canRedo: history.future.length > 0,
    undo: () => travel("past", "future"),
    redo: () => travel("future", "past"),
  };
}

function limited(past: Model[]): Model[] {
  let size = 0;
  return past.slice(0, STEPS_MAX).filter((model, index) => {
    size += JSON.stringify(model).length;
    return index === 0 || size <= PAST_MAX_CHARACTERS;
  });
}
