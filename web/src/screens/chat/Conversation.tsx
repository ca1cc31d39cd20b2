import { ArrowUp, MessagesSquare, RotateCw, SlidersHorizontal, Square } from "lucide-react";
import { type KeyboardEvent, useEffect, useRef, useState } from "react";

import { api, toApiError, useAction, useOnline, useShowsPrices } from "../../api";
import { Badge, Button, EmptyState, ErrorNotice, formatCyx, LinkButton, Row } from "../../ui";
import { firstColumns } from "./choices";
import { ModelBar, NameDialog } from "./ModelBar";
import { parseSettings, SettingsDialog } from "./SettingsDialog";
import { Transcript } from "./Transcript";
import type { Chat, Choices, Draft } from "./types";

interface ConversationProps {
  chat: Chat | undefined;
  choices: Choices;
  draft: Draft;
  onEdit: (changes: Draft) => void;
  /** `sentText` is the text of the message box that the chat now contains. */
  onSent: (chat: Chat, sentText: string) => void;
}

export function Conversation({ chat, choices, draft, onEdit, onSent }: ConversationProps) {
  const showsPrices = useShowsPrices();
  const [showsSettings, setShowsSettings] = useState(false);
  const [namedColumn, setNamedColumn] = useState<number | null>(null);
  const messageBox = useRef<HTMLTextAreaElement>(null);
  const isOnline = useOnline();
  const last = chat?.exchanges.at(-1);
  const models = draft.models ?? last?.replies.map((reply) => reply.model) ?? firstColumns(choices);
  const settings = draft.settings ?? last?.settings ?? {};
  const prompt = draft.prompt ?? "";
  const isAnswering = last?.replies.some((reply) => reply.state === "active") ?? false;
  const canSend = isOnline && !isAnswering && models.length > 0 && prompt.trim() !== "";
  const changeCount = Object.values(settings).filter((value) => value !== "" && value !== null).length;

  const send = useAction(async (text: string, replacesLast: boolean) => {
    messageBox.current?.focus();
    const input = { prompt: text, models, settings: parseSettings(settings), replaces_last: replacesLast };
    try {
      const sending = chat
        ? api.post("/v1/studio/chats/{name}", { name: chat.id, input })
        : api.post("/v1/studio/chats", { input });
      onSent(await sending, replacesLast ? "" : text);
    } catch (error) {
      if (toApiError(error).field.startsWith("settings.")) setShowsSettings(true);
      throw error;
    }
  });
  const stop = useAction(() => {
    messageBox.current?.focus();
    return chat && api.post("/v1/studio/chats/{name}/stop", { name: chat.id });
  });

  useEffect(() => {
    if (!isAnswering) return;
    const stopOnEscape = (event: globalThis.KeyboardEvent) => {
      const isForOthers = event.isComposing || event.defaultPrevented || document.querySelector("dialog[open]");
      if (event.key === "Escape" && !isForOthers) stop.run();
    };
    window.addEventListener("keydown", stopOnEscape);
    return () => window.removeEventListener("keydown", stopOnEscape);
  });

  function handleKey(event: KeyboardEvent) {
    if (event.nativeEvent.isComposing) return;
    if (event.key !== "Enter" || event.shiftKey) return;
    event.preventDefault();
    if (canSend) send.run(prompt, false);
  }

  return (
    <>
      {models.length > 0 && (
        <ModelBar
          models={models}
          choices={choices}
          onChange={(names) => onEdit({ models: names })}
          onName={setNamedColumn}
        />
      )}
      {chat && last ? (
        <Transcript chat={chat} choices={choices}>
          {!isAnswering && (
            <Row justify="between">
              <Button
                size="small"
                variant="ghost"
                icon={RotateCw}
                busy={send.busy}
                disabled={!isOnline}
                onClick={() => send.run(last.prompt, true)}
              >
                Ask again
              </Button>
              {showsPrices && (
                <span className="chat-total muted small">
                  This chat has cost{" "}
                  {formatCyx(
                    chat.earlier_cost_micro_cyx + last.replies.reduce((sum, reply) => sum + reply.cost_micro_cyx, 0),
                  )}
                </span>
              )}
            </Row>
          )}
        </Transcript>
      ) : (
        <Welcome modelCount={models.length} onName={() => setNamedColumn(0)} />
      )}
      <ErrorNotice error={send.error ?? (isAnswering && stop.error)} />
      <div className="chat-composer">
        <textarea
          ref={messageBox}
          aria-label="Message"
          dir="auto"
          rows={2}
          placeholder={models.length > 1 ? `Ask ${models.length === 2 ? "both" : "all"} models…` : "Write a message…"}
          value={prompt}
          onChange={({ target }) => onEdit({ prompt: target.value })}
          onKeyDown={handleKey}
        />
        <div>
          <Button size="small" variant="ghost" icon={SlidersHorizontal} onClick={() => setShowsSettings(true)}>
            Settings{changeCount > 0 && <Badge tone="accent">{changeCount}</Badge>}
          </Button>
          <span className="chat-hint muted small">
            {isAnswering ? "Esc stops" : "Enter sends, Shift+Enter adds a line"}
          </span>
          {isAnswering ? (
            <Button icon={Square} busy={stop.busy} disabled={!isOnline} onClick={() => stop.run()}>
              Stop
            </Button>
          ) : (
            <Button
              variant="primary"
              icon={ArrowUp}
              busy={send.busy}
              disabled={!canSend}
              onClick={() => send.run(prompt, false)}
            >
              Send
            </Button>
          )}
        </div>
      </div>
      {showsSettings && (
        <SettingsDialog
          settings={settings}
          defaults={choices.defaults}
          error={send.error}
          onChange={(values) => {
            send.reset();
            onEdit({ settings: values });
          }}
          onClose={() => setShowsSettings(false)}
        />
      )}
      {namedColumn !== null && (
        <NameDialog
          onChoose={(name) => onEdit({ models: models.toSpliced(namedColumn, 1, name) })}
          onClose={() => setNamedColumn(null)}
        />
      )}
    </>
  );
}

function Welcome({ modelCount, onName }: { modelCount: number; onName: () => void }) {
  const showsPrices = useShowsPrices();
  const actions = (
    <>
      <LinkButton variant="primary" href="#/finetune">
        Fine-tune a model
      </LinkButton>
      <Button onClick={onName}>Name a model</Button>
    </>
  );
  return (
    <div className="chat-welcome">
      {modelCount === 0 ? (
        <EmptyState icon={MessagesSquare} title="No model to chat with yet" actions={actions}>
          Your fine-tunes and their checkpoints appear here, beside the models that nodes serve. You can also name a
          model on Hugging Face.
        </EmptyState>
      ) : (
        <EmptyState icon={MessagesSquare} title={modelCount > 1 ? "One prompt, side by side" : "Start a chat"}>
          {modelCount > 1 && "Each model gets the same prompt, settings and seed. "}
          {showsPrices ? "You pay per token, and the" : "The"} node that answers can read what you write.
        </EmptyState>
      )}
    </div>
  );
}
