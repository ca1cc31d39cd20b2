import type { ReactNode } from "react";

import { useShowsPrices } from "../../api";
import {
  Facts,
  formatCount,
  formatCyx,
  formatDuration,
  formatMetric,
  formatSol,
  formatTime,
  Prose,
  shortId,
} from "../../ui";
import { metricTitle } from "./metrics";
import type { Job, Money } from "./types";

const code = (text: string | undefined) => text && <code>{text}</code>;

/** Lists all that is known of one job. Only a gateway knows the parts of its cost. */
export function JobFacts({ job, money }: { job: Job; money: Money | undefined }) {
  const showsPrices = useShowsPrices();
  const { activity, verification, claim } = job;
  const isBought = job.role === "bought";
  const isScript = job.kind === "script";
  const cyx = (micro: number | null | undefined) => showsPrices && micro && formatCyx(micro);
  const facts: ReactNode[][] = [
    ["Now", activity?.detail && <Prose text={`${activity.state}, ${activity.detail}`} />],
    ["Next", code(activity?.next_command)],
    ["Job id", code(job.job_id)],
    [isBought ? "Worker" : "Buyer", code(job.peer)],
    ["Started", formatTime(job.started_at_ms)],
    ["Verification", verification && `${verification.verdict}: ${verification.detail}`],
    ...(verification?.failed_claims ?? []).map((failed) => [
      "Failed claim",
      `no. ${failed.number} of ${shortId(failed.job_id)}, by ${shortId(failed.worker)}`,
    ]),
    ["Price", cyx(job.price_micro_cyx)],
    ["Locked", cyx(job.locked_micro_cyx)],
    ["Cost", cyx(job.cost_micro_cyx)],
    ["Paid for work", cyx(money?.work_micro_cyx)],
    ["Paid for verification", cyx(money?.verification_micro_cyx)],
    ["Minimum claim", showsPrices && money?.minimum_claims && "It billed more than was computed, to pay the jurors."],
    ["Lost bonds", cyx(money?.bonds_lost_micro_cyx)],
    ["Returned", cyx(money?.returned_micro_cyx)],
    ["Transaction fees", showsPrices && money?.lamports && formatSol(money.lamports)],
    ["Earned", cyx(job.earned_micro_cyx)],
    ["Lost", cyx(job.lost_micro_cyx)],
    ["Ordered for at most", isScript && job.units && formatDuration(job.units)],
    ["Running time", isScript && job.paid_units && formatDuration(job.paid_units)],
    [
      showsPrices ? "Paid" : "Done",
      !isScript && job.paid_units !== null && `${formatCount(job.paid_units)} of ${formatCount(job.units, "unit")}`,
    ],
    [
      "Open claim",
      claim && `no. ${claim.number}: ${formatCount(claim.units, "unit")}, ${formatCount(claim.jurors, "juror")}`,
    ],
    ["Deposit", showsPrices && claim && formatCyx(claim.deposit_micro_cyx)],
    ...Object.entries(job.metrics).map(([name, value]) => [metricTitle(name), formatMetric(value)]),
    ["More", isBought && code(`cyxnode job explain ${job.job_id.slice(0, 10)}`)],
  ];
  return <Facts items={facts.filter(([, value]) => Boolean(value))} />;
}
