/** The parts of `/dashboard/status` that this screen shows. `node/status/status.py` declares and explains them. */

import type { Schemas } from "../../api";

export type Amounts = Schemas["Amounts"];
export type EarningsDay = Schemas["EarningsDay"];
export type Earnings = Schemas["Earnings"];
export type Balances = Schemas["Balances"];
export type Diagnosis = Schemas["Diagnosis"];
export type SlotRow = Schemas["SlotRow"];
export type NodeReport = Schemas["NodeReport"];
export type Identity = Schemas["IdentityStatus"];
export type JobRow = Schemas["JobRow"];
export type DeviceRow = Schemas["DeviceRow"];
export type Provider = Schemas["MemberRow"];
export type WaitingJob = Schemas["WaitingJob"];
export type ProviderQueue = Schemas["ProviderQueue"];
export type NetworkStatus = Schemas["NetworkStatus"];
export type Spending = Schemas["Spending"];
export type Status = Schemas["Status"];
