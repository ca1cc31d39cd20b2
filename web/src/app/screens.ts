import { BookOpen, ChartLine, type LucideIcon, MessagesSquare, SlidersHorizontal, Users, Workflow } from "lucide-react";
import type { ComponentType } from "react";

import { Store } from "../api/store";

export interface Screen {
  name: string;
  label: string;
  icon: LucideIcon;
  needsGateway: boolean;
}

export const SCREENS: readonly Screen[] = [
  { name: "finetune", label: "Fine-tune", icon: SlidersHorizontal, needsGateway: true },
  { name: "runs", label: "Runs", icon: ChartLine, needsGateway: false },
  { name: "chat", label: "Chat", icon: MessagesSquare, needsGateway: true },
  { name: "editor", label: "Model editor", icon: Workflow, needsGateway: true },
  { name: "group", label: "Group", icon: Users, needsGateway: false },
];

const MANUAL: Screen = { name: "manual", label: "Manual", icon: BookOpen, needsGateway: true };

const importers = import.meta.glob<ComponentType>("../screens/*/index.tsx", { import: "default" });

export const screenComponents = new Store<Record<string, ComponentType | "failed" | undefined>>({});

export function findScreen(name: string, isReadOnly: boolean): Screen | undefined {
  const screenName = name || (isReadOnly ? "group" : "finetune");
  return [...SCREENS, MANUAL].find((screen) => screen.name === screenName);
}

export async function loadScreen({ name }: Screen): Promise<void> {
  if (screenComponents.get()[name]) return;
  const component = await importers[`../screens/${name}/index.tsx`]?.().catch((error: unknown) => {
    console.warn(error); // The screen reports the failure.
    return undefined;
  });
  screenComponents.set({ ...screenComponents.get(), [name]: component ?? "failed" });
}
