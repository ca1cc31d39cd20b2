// The responses that this screen reads. See gateway/studio/runs/objects.py and node/status/status.py.

import type { Schemas } from "../../api";

export type Activity = Schemas["JobActivity"];
export type Verification = Schemas["Verification"];
export type NamedNode = Schemas["NamedNode"];
export type Money = Schemas["Money"];
export type ChartPoint = Job["charts"][string][number];
export type TimedEvent = Job["events"][number];

export type Job = Schemas["JobRow"];
export type QueuedJob = Schemas["QueuedJob"];
export type Provider = Schemas["ProviderQueue"];
export type Status = Schemas["Status"];
export type RunRow = Schemas["RunRow"];
export type Output = Schemas["RunOutput"];
export type Claim = Schemas["RunClaim"];
export type Decision = Schemas["Decision"];
export type Run = Schemas["RunDetail"];
export type Export = Schemas["Export"];
export type ExportList = Schemas["ExportList"];
