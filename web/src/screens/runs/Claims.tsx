// Which steps which juror checked. Only a juror's approval shows that it has checked; a seat on the jury does not.

import { Badge, Card, type Column, formatCount, Stack, Table, type Tone } from "../../ui";
import { nodeLabel } from "./names";
import type { Claim, Run, Verification } from "./types";

const OUTCOMES: Record<Claim["outcome"], { label: string; tone: Tone }> = {
  jurors: { label: "approved", tone: "good" },
  buyer: { label: "accepted unverified", tone: "warn" },
  "no jury": { label: "no jury", tone: "warn" },
  "worker's home": { label: "approved by the worker's own home", tone: "warn" },
  "own home": { label: "approved by your own nodes", tone: "good" },
  open: { label: "awaits approval", tone: "accent" },
  failed: { label: "failed, not paid", tone: "bad" },
  unknown: { label: "not known", tone: "neutral" },
};
const VERDICT_TONES: Record<string, Tone> = { "approved by jurors": "good", "not verified": "warn" };

export function Verdict({ verification: { verdict, detail } }: { verification: Verification }) {
  return (
    <Badge tone={VERDICT_TONES[verdict]} title={detail}>
      {verdict in VERDICT_TONES ? verdict : `verification: ${verdict}`}
    </Badge>
  );
}

function Jurors({ claim: { approvers, jury, is_confirmed: isConfirmed } }: { claim: Claim }) {
  const others = jury.filter((juror) => !approvers.some((approver) => approver.id === juror.id));
  return (
    <>
      {approvers.map((juror) => (
        <div key={juror.id} title={juror.id}>
          {nodeLabel(juror)}
        </div>
      ))}
      {!approvers.length && "–"}
      {approvers.length > 0 && !isConfirmed && <div className="muted small">signed; not compared with the chain</div>}
      {others.length > 0 && (
        <div className="muted small">Selected, without a recorded approval: {others.map(nodeLabel).join(", ")}</div>
      )}
    </>
  );
}

function checkedSteps(claim: Claim): string {
  if (claim.outcome !== "jurors") return "–";
  return claim.drawn_steps.map((step) => formatCount(step)).join(" · ") || "not recorded";
}

const COLUMNS: Column<Claim>[] = [
  {
    header: "Claim",
    cell: ({ first_step: first, last_step: last, outcome }) => (
      <div className="runs-claim">
        {/* Until a claim is paid and downloaded, only its billed units are known, which can exceed its steps. */}
        {["open", "failed", "unknown"].includes(outcome)
          ? `From step ${formatCount(first)}`
          : `Steps ${formatCount(first)}–${formatCount(last)}`}
        <Badge tone={OUTCOMES[outcome].tone}>{OUTCOMES[outcome].label}</Badge>
      </div>
    ),
  },
  { header: "Checked steps", cell: checkedSteps },
  { header: "Checked by", cell: (claim) => <Jurors claim={claim} /> },
];

/** Draws the claims along the run's steps, with a tick at each checked step. The table has the same facts. */
function Timeline({ claims, steps }: { claims: Claim[]; steps: number }) {
  const percent = (count: number) => `${(100 * count) / steps}%`;
  const checked = claims.flatMap((claim) => (claim.outcome === "jurors" ? claim.drawn_steps : []));
  return (
    <div className="runs-timeline" aria-hidden>
      {claims.map(({ id, first_step: first, last_step: last, outcome }) => (
        <span
          key={id}
          data-outcome={OUTCOMES[outcome].tone}
          style={{ left: percent(first - 1), width: percent(last - first + 1) }}
        />
      ))}
      {checked.map((step, index) => (
        <i key={index} title={`Step ${formatCount(step)}`} style={{ left: percent(step - 0.5) }} />
      ))}
    </div>
  );
}

export function Claims({ run, node }: { run: Run; node: number }) {
  if (!run.verification) return null;
  const { detail } = run.verification;
  const claims = run.claims.filter((claim) => claim.node === node);
  const approved = claims.filter((claim) => claim.outcome === "jurors");
  return (
    <Card
      title={run.nodes > 1 ? `Verification of node ${node + 1}` : "Verification"}
      description={`${detail.charAt(0).toUpperCase()}${detail.slice(1)}.`}
      className="runs-long-table"
    >
      {claims.length > 0 ? (
        <Stack gap={3}>
          <Timeline
            claims={claims}
            steps={Math.max(run.is_active ? (run.steps ?? 0) : 0, ...claims.map((claim) => claim.last_step))}
          />
          <Table label="Claims" rows={claims} rowKey={(claim) => claim.id} columns={COLUMNS} />
          {approved.length > 0 && (
            <p className="muted small">
              The steps are drawn at random after the worker has committed to all of them. Jurors do not check the
              reported metrics.
              {approved.some((claim) => !claim.drawn_steps.length) &&
                " A draw is recorded only if this machine saw the claim while it was open."}
            </p>
          )}
        </Stack>
      ) : (
        <p className="muted">
          {run.approvers.length
            ? `${run.approvers.map(nodeLabel).join(", ")} signed. The checked steps are not recorded.`
            : `No claim is recorded${run.is_active ? " yet" : ""}.`}
        </p>
      )}
    </Card>
  );
}
