import { Trash2 } from "lucide-react";

import { formatAgo, IconButton } from "../../ui";
import type { ChatHeader } from "./types";

interface ChatListProps {
  chats: ChatHeader[] | undefined;
  currentId: string | undefined;
  onOpen: () => void;
  onDelete: (chat: ChatHeader) => void;
}

export function ChatList({ chats, currentId, onOpen, onDelete }: ChatListProps) {
  if (chats?.length === 0) return <p className="muted small">Your chats are kept here.</p>;
  return (
    <ul className="chat-list">
      {chats?.map((chat) => (
        <li key={chat.id}>
          <a href={`#/chat/${chat.id}`} aria-current={chat.id === currentId ? "page" : undefined} onClick={onOpen}>
            <span className="truncate">{chat.title}</span>
            <span className="muted small">{formatAgo(chat.updated_at_ms)}</span>
          </a>
          <IconButton
            icon={Trash2}
            size="small"
            label={`Delete the chat ${chat.title}`}
            onClick={() => onDelete(chat)}
          />
        </li>
      ))}
    </ul>
  );
}
