// The responses that this screen reads. See gateway/studio/runs/views.py and dashboard/status.py.

export interface Activity {
  state: string;
  detail: string;
  next_command: string;
  progress: number | null;
}

export interface Verification {
  verdict: string;
  detail: string;
  failed_claims: { job_id: string; worker: string; number: number }[];
}

export interface NamedNode {
  id: string;
  member: string;
  name: string;
}

export interface Money {
  prices_micro_cyx: number | null;
  juror_fees_micro_cyx: number | null;
  bonds_lost_micro_cyx: number | null;
  returned_micro_cyx: number | null;
  lamports: number | null;
}

export type ChartPoint = [step: number, training: number | null, validation: number | null];
export type TimedEvent = [atMs: number, text: string];

export interface Job {
  job_id: string;
  role: "bought" | "worked" | "judged";
  identity: string;
  name: string;
  what: string;
  kind: string;
  status: string;
  active: boolean;
  reason: string;
  activity: Activity | null;
  verification: Verification | null;
  peer: string;
  started_at_ms: number;
  ended_at_ms: number | null;
  progress: number | null;
  price_micro_cyx: number | null;
  cost_micro_cyx: number | null;
  locked_micro_cyx: number;
  earned_micro_cyx: number | null;
  lost_micro_cyx: number;
  units: number | null;
  paid_units: number | null;
  claim: { number: number; units: number; jurors: number; deposit_micro_cyx: number } | null;
  metrics: Record<string, number>;
  /** The loss in millionths. */
  curve: ChartPoint[];
  charts: Record<string, ChartPoint[]>;
  events: TimedEvent[];
}

export interface QueuedJob {
  job_id: string;
  member: string;
  kind: string;
  activity: Activity;
  slots: string[];
  own: boolean;
  name: string;
}

export interface Provider {
  node: string;
  member: string;
  name: string;
  hardware: string;
  state: string;
  detail: string;
  jobs: QueuedJob[];
}

export interface Status {
  at_ms: number;
  jobs: Job[];
  more_jobs: boolean;
  gateway: string;
  identities: { is_node: boolean }[];
  network: { queues: Provider[] } | null;
}

export interface RunRow {
  id: string;
  name: string;
  kind: string;
  what: string;
  model: string;
  data: string;
  state: string;
  is_active: boolean;
  activity: Activity | null;
  created_at_ms: number;
  ended_at_ms: number | null;
  cost_micro_cyx: number | null;
  locked_micro_cyx: number;
  verification: Verification | null;
  workers: NamedNode[];
  trend: [number, number][];
}

export interface Output {
  /** Null for the run's result. */
  step: number | null;
  chat_model: string | null;
  filename: string;
}

export interface Claim {
  id: string;
  node: number;
  first_step: number;
  last_step: number;
  drawn_steps: number[];
  outcome: "jurors" | "buyer" | "no jury" | "unknown" | "open" | "failed";
  jury: NamedNode[];
  approvers: NamedNode[];
  is_confirmed: boolean;
}

export interface Decision {
  job_id: string;
  cause: string;
  choices: ("accept" | "retry")[];
  can_change_terms: boolean;
}

export interface Run extends RunRow {
  settings: Record<string, unknown> | null;
  given: string[];
  data_hashes: Record<string, string>;
  steps: number | null;
  best_step: number | null;
  nodes: number;
  error: string;
  warnings: string[];
  notes: string[];
  actions: ("cancel" | "remove" | "follow" | "duplicate" | "continue" | "export")[];
  decisions: Decision[];
  result: Output | null;
  checkpoints: (Output & { step: number })[];
  claims: Claim[];
  approvers: NamedNode[];
  jobs: (Job & { money: Money; has_receipt: boolean })[];
  events: TimedEvent[];
}

export interface Export {
  id: string;
  name: string;
  options: { format: "merged" | "gguf" };
  status: string;
  error: string;
  bytes: number;
  report: {
    path: string;
    ollama_command: string | null;
    weight_type?: string;
    update_kept?: number;
    rounding_noise?: number;
    notes?: string[];
  } | null;
}

export interface ExportList {
  data: Export[];
  weight_types: Record<Export["options"]["format"], string[]>;
}
