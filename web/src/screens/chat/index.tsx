import "./chat.css";

import { History, MessagesSquare, SquarePen } from "lucide-react";
import { useEffect, useState } from "react";

import { api, useDraft, useResource } from "../../api";
import { navigate, useRoute } from "../../app/router";
import { Button, ConfirmDialog, Dialog, EmptyState, ErrorNotice, Loaded, Loading, Page } from "../../ui";
import { ChatList } from "./ChatList";
import { firstColumns } from "./choices";
import { Conversation } from "./Conversation";
import type { Chat, ChatHeader, Choices, Draft } from "./types";
import { useChat } from "./useChat";

const POLL_MS = 10_000;
const NEW_CHAT = "new";

type Drafts = Record<string, Draft | undefined>;

export default function ChatScreen() {
  const {
    parts: [id],
    query,
  } = useRoute();
  const [drafts, setDrafts] = useDraft<Drafts>("chat", {});
  const [showsHistory, setShowsHistory] = useState(false);
  const [chatToDelete, setChatToDelete] = useState<ChatHeader | null>(null);
  const choices = useResource("/v1/studio/chat_models", { pollMs: POLL_MS });
  const headers = useResource("/v1/studio/chats", { pollMs: POLL_MS });
  const { chat, setChat, error } = useChat(
    id,
    headers.data?.data.find((header) => header.id === id)?.updated_at_ms ?? 0,
  );
  const draftId = id ?? NEW_CHAT;
  const linkedModel = query.get("model");

  useEffect(() => {
    if (!linkedModel || !choices.data) return;
    const models = firstColumns(choices.data, linkedModel);
    setDrafts((all) => ({ ...all, [NEW_CHAT]: { ...all[NEW_CHAT], models } }));
    navigate("/chat", { replace: true });
  }, [linkedModel, choices.data, setDrafts]);

  function showSent(sentChat: Chat, sentText: string) {
    setDrafts((all) => {
      const text = all[draftId]?.prompt ?? "";
      const prompt = text.startsWith(sentText) ? text.slice(sentText.length) : text; // The user may have typed on.
      return { ...all, [draftId]: undefined, [sentChat.id]: prompt ? { prompt } : undefined };
    });
    setChat(sentChat);
    headers.reload();
    navigate(`/chat/${sentChat.id}`, { replace: true });
  }

  /** Begin with the newest fine-tune, whichever models an unsent draft had. Its text stays. */
  function startChat() {
    setDrafts((all) => ({ ...all, [NEW_CHAT]: { ...all[NEW_CHAT], models: undefined } }));
    navigate("/chat");
  }

  async function deleteChat(header: ChatHeader) {
    if (header.id === id) navigate("/chat", { replace: true });
    await api.delete("/v1/studio/chats/{name}", { name: header.id });
    setDrafts((all) => ({ ...all, [header.id]: undefined }));
    headers.reload();
  }

  function content(data: Choices) {
    if (error?.status === 404)
      return (
        <EmptyState icon={MessagesSquare} title="There is no such chat">
          It was deleted, or belongs to another key.
        </EmptyState>
      );
    if (id && !chat) return error ? <ErrorNotice error={error} /> : <Loading />;
    const edit = (changes: Draft) => setDrafts((all) => ({ ...all, [draftId]: { ...all[draftId], ...changes } }));
    return <Conversation chat={chat} choices={data} draft={drafts[draftId] ?? {}} onEdit={edit} onSent={showSent} />;
  }

  const list = (
    <ChatList
      chats={headers.data?.data}
      currentId={id}
      onOpen={() => setShowsHistory(false)}
      onDelete={setChatToDelete}
    />
  );
  const actions = (
    <>
      <Button className="chat-history-button" icon={History} onClick={() => setShowsHistory(true)}>
        History
      </Button>
      <Button icon={SquarePen} onClick={startChat}>
        New chat
      </Button>
    </>
  );
  return (
    <Page title="Chat" fill actions={actions} className="chat-page">
      <div className="chat-layout">
        <div className="chat-main">
          <Loaded resource={choices}>{content}</Loaded>
        </div>
        <aside className="chat-history" aria-label="History">
          <h2>History</h2>
          {list}
        </aside>
      </div>
      {showsHistory && (
        <Dialog open title="History" onClose={() => setShowsHistory(false)}>
          {list}
        </Dialog>
      )}
      {chatToDelete && (
        <ConfirmDialog
          open
          danger
          title="Delete this chat?"
          confirmLabel="Delete"
          onConfirm={() => deleteChat(chatToDelete)}
          onClose={() => setChatToDelete(null)}
        >
          “{chatToDelete.title}” and its replies cannot be restored.
        </ConfirmDialog>
      )}
    </Page>
  );
}
