/** Follows the server's check of a file, which reports the first examples long before it has read the last. */

import type { Schemas } from "../../api";
import { type Settings, useFormDescription } from "../../forms/schema";
import { type Task, useTask } from "../../forms/useTask";

const DEBOUNCE_MS = 150;

export type Sample = Schemas["Sample"];
export type Lengths = Schemas["Lengths"];
export type Report = Schemas["DataReport"];
export type Preview = Task<"/v1/studio/previews"> & { report?: Report };

/** Without data, the server only loads the model's tokenizer. */
export function usePreview(settings: Settings | null): Preview {
  const names = useFormDescription().data?.preview_settings;
  const body = names && settings?.model ? Object.fromEntries(names.map((name) => [name, settings[name]])) : null;
  const task = useTask("/v1/studio/previews", body, DEBOUNCE_MS);
  return { ...task, report: task.data?.status === "failed" ? undefined : task.data?.report };
}
