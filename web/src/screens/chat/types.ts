// The objects of the chat routes, as gateway/studio/chat defines them.

export const CHATS_PATH = "/v1/studio/chats";
export const chatPath = (id: string): string => `${CHATS_PATH}/${encodeURIComponent(id)}`;

export type NumberSetting = "temperature" | "top_p" | "top_k" | "repetition_penalty" | "max_tokens" | "seed";

/** A number may be the text that the user has typed. The server refuses one that is not a number. */
export type Settings = Partial<Record<NumberSetting, number | string | null>> & {
  system?: string;
  thinking?: boolean | null;
};

export interface Reply {
  model: string;
  state: "active" | "complete" | "length" | "stopped" | "interrupted" | "busy" | "failed";
  text: string;
  reasoning: string;
  loading: { activity: string; amount: string; fraction: number | null } | null;
  error: string;
  fix: string;
  cost_micro_cyx: number;
  usd: number | null;
  prompt_tokens: number | null;
  generated_tokens: number | null;
  first_token_s: number | null;
  duration_s: number | null;
  worker: string;
  worker_name: string;
  job: string;
  receipt: string;
}

export interface Exchange {
  prompt: string;
  settings: Settings;
  seed: number;
  replies: Reply[];
}

export interface ChatHeader {
  id: string;
  title: string;
  updated_at_ms: number;
}

export interface Chat extends ChatHeader {
  exchanges: Exchange[];
  earlier_cost_micro_cyx: number;
}

export interface Choice {
  name: string;
  label: string;
  kind: "adapter" | "checkpoint" | "base" | "served";
  base: string | null;
}

export interface Choices {
  groups: { label: string; created_at_ms: number | null; models: Choice[] }[];
  defaults: Settings;
  columns_max: number;
}

/** What the user has changed since a chat's last prompt. */
export interface Draft {
  prompt?: string;
  models?: string[];
  settings?: Settings;
}
