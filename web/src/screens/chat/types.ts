// The objects of the chat routes, as gateway/studio/chat defines them.

import type { Schemas } from "../../api";

export type NumberSetting = Exclude<keyof Schemas["ChatSettings"], "system" | "thinking">;

/** A number may be the text that the user has typed. The server refuses one that is not a number. */
export type Settings = Partial<Record<NumberSetting, number | string | null>> &
  Pick<Schemas["ChatSettingsOutput"], "system" | "thinking">;

export type Reply = Schemas["Reply"];
export type Exchange = Schemas["Exchange"];
export type ChatHeader = Schemas["ChatHeader"];
export type Chat = Schemas["Chat"];
export type Choice = Schemas["ChoiceGroup"]["models"][number];
export type Choices = Schemas["ChatChoices"];

/** What the user has changed since a chat's last prompt. */
export interface Draft {
  prompt?: string;
  models?: string[];
  settings?: Settings;
}
