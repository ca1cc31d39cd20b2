/** The responses of `/v1/network` and `/v1/answers`. */

export interface Offer {
  node: string;
  cyx_per_1000_tokens: number;
  tokens_per_s: number;
  first_ms: number | null;
}

export interface Market {
  balance_cyx: string;
  locked_micro_cyx: number;
  spent_today_micro_cyx: number;
  usd_per_cyx: number | null;
  models: { name: string; context: number; offers: Offer[] }[];
  nodes: { id: string; region: string; device: string; cyx_per_s: number; models: string[] }[];
  own_nodes: { id: string; name: string; earned_micro_cyx: number }[];
}

export interface Completion {
  at_ms: number;
  key: string;
  model: string;
  worker: string;
  receipt_id: string;
  prompt_tokens: number;
  generated_tokens: number;
  cost_micro_cyx: number;
  first_ms: number;
  ms: number;
}
