/** Loads a model from files, a template or a run, and saves it as a job file. The server reads and writes the format. */

import { api, saveText, type Schemas } from "../../api";
import { formatBytes } from "../../ui";
import type { Model, Template, Values } from "./types";

const JOB_FILE = "model.json";

export async function openFiles(files: File[], maxBytes: number): Promise<Model> {
  const contents = new Map<string, string>();
  for (const file of files) {
    if (file.size > maxBytes)
      throw new Error(
        `${file.name} is larger than a job file may be (${formatBytes(maxBytes)}). Training data goes under Train.`,
      );
    const bytes = new Uint8Array(await file.arrayBuffer());
    contents.set(file.name, btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join("")));
  }
  return api.post("/v1/studio/graphs/open", { body: { files: Object.fromEntries(contents) } }) as Promise<Model>;
}

export async function openRun(id: string, maxBytes: number): Promise<Model & { notes: string[] }> {
  const run = await api.post("/v1/studio/runs/{name}/draft", { name: id });
  if (run.kind !== "graph") throw new Error("This run did not train a model graph, so the editor cannot open it.");
  return { ...(await openFiles([new File([JSON.stringify(run.settings)], JOB_FILE)], maxBytes)), notes: run.notes };
}

export async function exampleSettings(name: string): Promise<Values> {
  const settings = await api.post("/v1/studio/graphs/examples/{name}", { name });
  return { ...settings, ...(settings.target && { auto_preprocess: true }) };
}

export async function openTemplate({ graph, settings, example }: Template): Promise<Model> {
  return { graph, settings: { ...settings, ...(await exampleSettings(example)) }, positions: {} };
}

/** Downloads the job file, and returns its command and the name of any data file that it expects beside it. */
export async function saveModel(model: Model): Promise<Schemas["GraphJobFile"]> {
  const file = await api.post("/v1/studio/graphs/save", { body: model });
  saveText(JOB_FILE, file.text);
  return file;
}
