import { useEffect, useEffectEvent, useState } from "react";
import { download, urlOf, useAction } from "../../api";
import { navigate, useRoute } from "../../app/router";
import { useHandedData } from "../../forms/OtherScreen";
import { fileOf } from "../../forms/sources";
import { toast } from "../../ui";
import { openFiles, openRun, openTemplate, saveModel } from "./documents";
import { EMPTY_MODEL, setFile } from "./edits";
import { withPositions } from "./layout";
import type { Catalogue, Model, Template } from "./types";

interface Note {
  text: string;
  downloadData?: () => void;
  /** An upload that the studio has brought here, and that the user may take to a fine-tuning instead. */
  guessedSource?: string;
}

/** Offers the actions that replace or save the whole model, with their outcome, and follows the address. */
export function useDocuments(
  catalogue: Catalogue,
  model: Model,
  isUnfinished: boolean,
  onReplace: (model: Model) => void,
  onData: () => void,
) {
  const [note, setNote] = useState<Note>();
  const action = useAction(async (task: () => Promise<void>) => {
    setNote(undefined);
    await task();
  });

  function replace(newModel: Model) {
    onReplace(withPositions(newModel));
    if (model.graph.nodes.length) toast("Undo brings back the previous model.");
  }

  async function save() {
    const { data_file: dataFile, command: line } = await saveModel(model);
    const source = fileOf(model.settings.dataset_uri);
    const command = `\`${line}\``;
    if (isUnfinished) setNote({ text: "Saved. The editor can open this file, but its graph cannot be trained yet." });
    else if (!source) setNote({ text: `Saved without data. For ${command}, choose data under Train and save again.` });
    else if (!dataFile) setNote({ text: `Saved. To train it from a terminal, run ${command}.` });
    else {
      setNote({
        text: `Saved. To train it from a terminal, put ${dataFile} beside it and run ${command}.`,
        downloadData: () => action.run(() => download(urlOf("/v1/files/{name}/content", { name: source }), dataFile)),
      });
    }
  }

  const runId = useRoute().query.get("from");
  const reopen = useEffectEvent((id: string) => {
    // Without the query, a reload keeps later edits.
    navigate("/editor", { replace: true });
    action.run(async () => {
      const { notes, ...runModel } = await openRun(id, catalogue.file_max_bytes);
      replace(runModel);
      if (notes.length) setNote({ text: notes.join(" ") });
    });
  });
  useEffect(() => {
    if (runId) reopen(runId);
  }, [runId]);

  useHandedData((source, isGuess) => {
    if (source !== model.settings.dataset_uri) replace(setFile(EMPTY_MODEL, source));
    const text = "This file holds numbers, categories or images, so it has opened in the model editor.";
    setNote(isGuess ? { text, guessedSource: source } : undefined);
    onData();
  });

  return {
    note,
    error: action.error,
    dismiss: () => {
      setNote(undefined);
      action.reset();
    },
    save: () => action.run(save),
    open: (files: File[]) => {
      if (files.length) action.run(async () => replace(await openFiles(files, catalogue.file_max_bytes)));
    },
    start: (template?: Template) =>
      action.run(async () => replace(template ? await openTemplate(template) : EMPTY_MODEL)),
  };
}
