// The colour of each state.

import type { Schemas } from "../api";
import type { Tone } from "../ui";

const JOB_TONES: Record<Schemas["JobState"] | Schemas["Outcome"], Tone> = {
  preparing: "accent",
  submitted: "accent",
  downloading: "accent",
  running: "accent",
  saving: "accent",
  queued: "neutral",
  cancelling: "neutral",
  unknown: "neutral",
  ended: "neutral",
  cancelled: "neutral",
  paused: "warn",
  "waiting for a juror": "warn",
  unsold: "warn",
  "worker offline": "bad",
  stopped: "bad",
  failed: "bad",
  ready: "good",
  completed: "good",
  "stopped early": "good",
};

// The other states are those of nodes, and of the contracts that a node has worked on or verified.
const TONES: Partial<Record<string, Tone>> = {
  ...JOB_TONES,
  online: "good",
  idle: "good",
  paid: "good",
  verified: "good",
  busy: "accent",
  working: "accent",
  judging: "accent",
  verifying: "accent",
  waiting: "warn",
  withdrawn: "warn",
  interrupted: "warn",
  "not paid": "warn",
  missing: "bad",
  incompatible: "bad",
  offline: "bad",
  slashed: "bad",
};

export const toneOf = (state: string): Tone => TONES[state] ?? "neutral";
