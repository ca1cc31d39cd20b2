/** The parts of `/dashboard/status` that this screen shows. `dashboard/status.py` declares and explains them. */

export interface Amounts {
  earned_micro_cyx: number;
  work_micro_cyx: number;
  inference_micro_cyx: number;
  judging_micro_cyx: number;
  undated_micro_cyx: number;
  lost_micro_cyx: number;
  shares_micro_cyx: number;
  fee_lamports: number;
  refund_lamports: number;
}

export interface EarningsDay {
  day: string;
  amounts: Amounts;
}

export interface Earnings {
  lifetime: Amounts;
  today: Amounts;
  days: EarningsDay[];
}

export interface Balances {
  read_at_ms: number;
  wallet_micro_cyx: number;
  wallet_lamports: number;
  escrow_micro_cyx: number;
  stake_micro_cyx: number;
  free_stake_micro_cyx: number;
  at_risk_micro_cyx: number;
}

export interface Diagnosis {
  code: string;
  text: string;
  fix: string;
}

export interface SlotRow {
  id: string;
  kind: string;
  name: string;
  jobs: string[];
  paused: string;
  utilization: number | null;
  memory_used_bytes: number | null;
  memory_total_bytes: number | null;
  temperature_celsius: number | null;
  power_watts: number | null;
  gflops: number | null;
}

export interface NodeReport {
  state: "working" | "idle" | "paused" | "judging";
  started_at_ms: number;
  peers: number;
  rate_micro_cyx_per_s: number;
  slots: SlotRow[];
  utilization_history: Partial<Record<string, number[]>>;
  history_step_s: number;
  bids: { bid?: number; won?: number };
}

export interface Identity {
  name: string;
  address: string;
  is_node: boolean;
  running: NodeReport | null;
  balances: Balances | null;
  earnings: Earnings | null;
  findings: Diagnosis[];
}

export interface JobRow {
  job_id: string;
  identity: string;
  name: string;
  what: string;
  progress: number | null;
}

export interface DeviceRow {
  kind: string;
  name: string;
  slots: number;
  memory_mb: number;
  busy: number;
  paused: number;
}

export interface Provider {
  node: string;
  short_id: string;
  name: string;
  state: "online" | "busy" | "paused" | "missing" | "incompatible" | "unknown";
  last_seen_ms: number;
  juror: boolean;
  judge_only: boolean;
  devices: DeviceRow[];
  release: string;
}

export interface WaitingJob {
  job_id: string;
  role: string;
  name: string;
  waits_for: string;
  nodes: string[];
  fix: string;
}

export interface ProviderQueue {
  node: string;
  member: string;
  name: string;
  hardware: string;
  detail: string;
  jobs: { job_id: string; member: string; activity: { state: string; detail: string } }[];
}

export interface NetworkStatus {
  name: string;
  checked_at_ms: number | null;
  problems: Diagnosis[];
  warnings: Diagnosis[];
  members: Provider[];
  jobs: WaitingJob[];
  queues: ProviderQueue[];
}

export interface Spending {
  jobs: number;
  cost_micro_cyx: number;
  today_micro_cyx: number;
  locked_micro_cyx: number;
  unknown_jobs: number;
}

export interface Status {
  at_ms: number;
  home: string;
  identities: Identity[];
  earnings: Earnings;
  spending: Spending;
  jobs: JobRow[];
  notes: string[];
  gateway: string;
  network: NetworkStatus | null;
}
