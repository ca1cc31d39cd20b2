/** Hands an upload between Fine-tune and the model editor, as `?data=FILE` in the other screen's address. */

import { useEffect, useEffectEvent } from "react";

import { api } from "../api";
import { navigate, useRoute } from "../app/router";
import { Button, Notice, Row } from "../ui";

type DataScreen = "finetune" | "editor";

const OFFERS = {
  finetune: {
    reason: "This table holds texts, such as prompts and answers. A language model can learn them.",
    question: "Are these prompts and answers?",
    label: "Fine-tune with this file",
  },
  editor: {
    reason: "This table holds numbers and categories. A small model of your own can predict one of its columns.",
    question: "Do you want to predict a column?",
    label: "Open in the model editor",
  },
};

/** Returns the screen that suits an upload, unless its content leaves that open or cannot be read. */
export async function screenFor(fileId: string): Promise<DataScreen | undefined> {
  const { kind } = await api.get("/v1/studio/files/{name}/kind", { name: fileId }).catch((error: unknown) => {
    console.warn(error); // The screen that gets the file reports what is wrong with it.
    return { kind: "unclear" } as const;
  });
  return ({ texts: "finetune", values: "editor", images: "editor", unclear: undefined } as const)[kind];
}

/** Opens a screen with an upload as its data. `isGuess` says that the studio has chosen the screen, not the user. */
export function openData(screen: DataScreen, source: string, { isGuess = false } = {}): void {
  navigate(`/${screen}?data=${encodeURIComponent(source)}${isGuess ? "&guess" : ""}`);
}

/** Takes the upload that `openData` has handed to this screen. */
export function useHandedData(onData: (source: string, isGuess: boolean) => void): void {
  const { screen, query } = useRoute();
  const source = query.get("data");
  const take = useEffectEvent((handedSource: string) => {
    navigate(`/${screen}`, { replace: true }); // Without the query, a reload keeps later edits.
    onData(handedSource, query.has("guess"));
  });
  useEffect(() => {
    if (source) take(source);
  }, [source]);
}

/** Offers to take a table to the other screen: prominently if its content suggests that, and otherwise in one line. */
export function OtherScreen({
  screen,
  source,
  isSuggested,
}: {
  screen: DataScreen;
  source: string;
  isSuggested: boolean;
}) {
  const { reason, question, label } = OFFERS[screen];
  const button = (
    <Button size="small" variant={isSuggested ? "primary" : "secondary"} onClick={() => openData(screen, source)}>
      {label}
    </Button>
  );
  if (isSuggested)
    return (
      <Notice tone="accent" actions={button}>
        {reason}
      </Notice>
    );
  return (
    <Row>
      <span className="muted small">{question}</span>
      {button}
    </Row>
  );
}
