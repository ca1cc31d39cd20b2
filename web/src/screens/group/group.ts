/** The responses of the routes under `/v1/group`, which only an owner key reaches. */

export interface Home {
  name: string;
  key: string;
  enrolled_at_s: number;
  nodes: string[];
}

export interface NodeRules {
  name: string;
  pause: "none" | "now" | "after_job";
  hours: string | null;
  notes: string[];
}

export interface Group {
  network: { name: string; fingerprint: string } | null;
  is_founder: boolean;
  can: { invite: boolean; remove: boolean; control: boolean; check: boolean };
  own_home: string | null;
  membership: { closed: boolean; homes: Home[]; removed: Home[] } | null;
  nodes: NodeRules[];
  timezone: string;
}

export interface Invite {
  file_name: string;
  text: string;
  fingerprint: string;
  warnings: string[];
  sell_command: string;
  buy_command: string;
}

export interface MembershipChange {
  warnings: string[];
}

export interface Finding {
  check: string;
  level: "ok" | "warning" | "failure";
  text: string;
  fix: string;
}

export interface Checks {
  state: "none" | "running" | "done" | "failed";
  node: string | null;
  ended_at_ms: number | null;
  error: string | null;
  findings: Finding[];
}

/** What a control needs: the group's state, and a way to read it again after a change. */
export interface Controls {
  group: Group;
  reload: () => void;
}
