import { Notice, Prose } from "../../ui";
import type { Diagnosis } from "./status";

/** These explain why a healthy node is idle, so they are no warnings. */
const HARMLESS_CODES = ["judge_only", "no_announcements"];

/** Shows each diagnosis with its fix. */
export function Findings({ findings, tone }: { findings: Diagnosis[]; tone: "warn" | "bad" }) {
  return findings.map((finding) => (
    <Notice key={finding.text} tone={HARMLESS_CODES.includes(finding.code) ? "neutral" : tone}>
      <Prose text={finding.text} /> <Prose text={finding.fix} />
    </Notice>
  ));
}
