import { Notice, Prose } from "../../ui";
import type { Diagnosis } from "./status";

/** Shows each diagnosis with its fix. */
export function Findings({ findings, tone }: { findings: Diagnosis[]; tone: "warn" | "bad" }) {
  return findings.map((finding) => (
    <Notice key={finding.text} tone={tone}>
      <Prose text={finding.text} /> <Prose text={finding.fix} />
    </Notice>
  ));
}
