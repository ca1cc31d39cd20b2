import { useEffect, useState } from "react";

import { type ApiError, readEvents, request, toApiError, urlOf } from "../../api";
import type { Chat, Exchange } from "./types";

const RECONNECT_MS = 2000;

/** Load a chat and follow its replies. `listedAtMs` is its time in the list, which shows another tab's prompt. */
export function useChat(id: string | undefined, listedAtMs: number) {
  const [latest, setChat] = useState<Chat>();
  const [failure, setFailure] = useState<{ id: string; error: ApiError } | null>(null);
  const chat = latest?.id === id ? latest : undefined;
  const version = Math.max(listedAtMs, chat?.updated_at_ms ?? 0);

  useEffect(() => {
    if (!id) return;
    const controller = new AbortController();
    const { signal } = controller;
    let timer: ReturnType<typeof setTimeout> | undefined;

    const follow = async () => {
      try {
        let current: Chat | undefined;
        for await (const { event, data } of readEvents(
          await request(urlOf("/v1/studio/chats/{name}/events", { name: id }), { signal }),
        )) {
          if (signal.aborted) return;
          current = current
            ? { ...current, exchanges: [...current.exchanges.slice(0, -1), JSON.parse(data) as Exchange] }
            : (JSON.parse(data) as Chat);
          setChat(current);
          setFailure(null);
          if (event === "end") return;
        }
      } catch (cause) {
        if (signal.aborted) return;
        const error = toApiError(cause);
        setFailure({ id, error });
        if (error.status === 404) return;
      }
      if (!signal.aborted) timer = setTimeout(() => void follow(), RECONNECT_MS);
    };

    void follow();
    return () => {
      controller.abort();
      clearTimeout(timer);
    };
  }, [id, version]);

  return { chat, setChat, error: failure && failure.id === id ? failure.error : null };
}
