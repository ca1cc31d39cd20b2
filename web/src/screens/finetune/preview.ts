/** Follows the server's check of a file, which reports the first examples long before it has read the last. */

import { type Settings, useFormDescription } from "../../forms/schema";
import { type Task, type TaskState, useTask } from "../../forms/useTask";

const DEBOUNCE_MS = 150;

export interface Sample {
  place: string;
  tokens: number;
  trained_tokens: number;
  sequences: Record<string, [text: string, isTrained: boolean][]>;
}

export interface Lengths {
  shortest: number;
  median: number;
  longest: number;
  bin_width: number;
  histogram: number[];
}

export interface Report {
  architecture: string;
  context: number | null;
  has_chat_template: boolean;
  objective: string;
  examples: number;
  tokens: number;
  trained_tokens: number;
  lengths: Lengths | null;
  samples: Sample[];
  longest_sample: Sample | null;
  problem_count: number;
  problems: { place: string; message: string; fix: string }[];
  is_aborted: boolean;
  notes: string[];
}

export type Preview = Task<TaskState & { report?: Report }>;

/** Without data, the server only loads the model's tokenizer. */
export function usePreview(settings: Settings | null): Preview {
  const names = useFormDescription().data?.preview_settings;
  const body = names && settings?.model ? Object.fromEntries(names.map((name) => [name, settings[name]])) : null;
  return useTask("/v1/studio/previews", body, DEBOUNCE_MS);
}
