import { type ReactNode, useLayoutEffect, useRef } from "react";

import { findChoice } from "./choices";
import { ReplyCard } from "./ReplyCard";
import type { Chat, Choices } from "./types";

const NEAR_END_PX = 40;

/** A chat's prompts and replies. It follows new text unless the user has scrolled up. */
export function Transcript({ chat, choices, children }: { chat: Chat; choices: Choices; children: ReactNode }) {
  const element = useRef<HTMLDivElement>(null);
  const isAtEnd = useRef(true);
  useLayoutEffect(() => {
    isAtEnd.current = true;
  }, [chat.updated_at_ms]);
  useLayoutEffect(() => {
    if (isAtEnd.current) element.current?.scrollTo(0, element.current.scrollHeight);
  }, [chat]);

  return (
    <div
      ref={element}
      className="chat-transcript"
      role="log"
      aria-label="Conversation"
      tabIndex={0}
      onScroll={({ currentTarget: box }) => {
        isAtEnd.current = box.scrollHeight - box.scrollTop - box.clientHeight < NEAR_END_PX;
      }}
    >
      {chat.exchanges.map((exchange, index) => (
        <div key={index} className="chat-exchange">
          <p className="chat-prompt" dir="auto">
            {exchange.prompt}
          </p>
          <div className="chat-replies">
            {exchange.replies.map((reply, column) => (
              <ReplyCard key={column} reply={reply} exchange={exchange} choice={findChoice(choices, reply.model)} />
            ))}
          </div>
        </div>
      ))}
      {children}
    </div>
  );
}
