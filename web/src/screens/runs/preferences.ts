import { useDraft } from "../../api";
import type { ChartView } from "../../charts/ChartGroup";

interface Preferences extends ChartView {
  /** The ids of the runs, and the keys of the jobs, that are ticked for a comparison. */
  selected: string[];
}

export const COMPARED_MAX = 8; // There are as many series colours.
const DEFAULTS: Preferences = { smoothing: 0, isLog: false, selected: [] };

export function usePreferences(): [Preferences, (changes: Partial<Preferences>) => void] {
  const [preferences, setPreferences] = useDraft("runs", DEFAULTS);
  return [preferences, (changes) => setPreferences({ ...preferences, ...changes })];
}
