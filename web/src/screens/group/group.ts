/** The responses of the routes under `/v1/group`, which only an owner key reaches. */

import type { Schemas } from "../../api";

export type Home = Schemas["HomeRow"];
export type NodeRules = Schemas["NodeControls"];
export type Group = Schemas["GroupOverview"];
export type Invite = Schemas["GroupInvite"];
export type MembershipChange = Schemas["MembershipChange"];
export type Finding = Schemas["Finding"];
export type Checks = Schemas["CheckRun"];

/** What a control needs: the group's state, and a way to read it again after a change. */
export interface Controls {
  group: Group;
  reload: () => void;
}
