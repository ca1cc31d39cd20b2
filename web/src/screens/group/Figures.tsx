import { useShowsPrices } from "../../api";
import { Stat, formatCount, formatCyxAmount } from "../../ui";
import type { Balances, Earnings, Identity, Spending, Status } from "./status";

/** Shows what the home's nodes have earned and what its buyers have spent. */
export function Figures({ status }: { status: Status }) {
  const showsPrices = useShowsPrices();
  const nodes = status.identities.filter((identity) => identity.is_node);
  return (
    <div className="group-figures">
      {nodes.length > 0 && <NodeFigures nodes={nodes} earnings={status.earnings} />}
      {showsPrices && status.spending.jobs > 0 && <SpendingFigures spending={status.spending} />}
    </div>
  );
}

function NodeFigures({ nodes, earnings }: { nodes: Identity[]; earnings: Earnings }) {
  const showsPrices = useShowsPrices();
  const total = (field: keyof Balances) => nodes.reduce((sum, node) => sum + (node.balances?.[field] ?? 0), 0);
  const week = earnings.days.slice(-7).reduce((sum, day) => sum + day.amounts.earned_micro_cyx, 0);
  const reports = nodes.flatMap((node) => node.running ?? []);
  const slots = reports.flatMap((report) => report.slots);
  const busySlots = slots.filter((slot) => slot.jobs.length > 0);

  function money(label: string, microCyx: number, hintMicroCyx: number, hint: string) {
    if (!showsPrices) return null;
    if (!nodes.some((node) => node.earnings)) return <Stat label={label} value="unknown" />;
    return (
      <Stat
        label={label}
        value={formatCyxAmount(microCyx)}
        unit="CYX"
        hint={`${formatCyxAmount(hintMicroCyx)} ${hint}`}
      />
    );
  }

  return (
    <>
      {money("Earned today", earnings.today.earned_micro_cyx, week, "in 7 days")}
      {money("Earned in total", earnings.lifetime.earned_micro_cyx, total("escrow_micro_cyx"), "in escrow")}
      <Stat
        label="Slots in use"
        value={slots.length > 0 ? `${busySlots.length} of ${slots.length}` : "–"}
        hint={`${reports.length} of ${formatCount(nodes.length, "node")} running`}
      />
      {money("Stake", total("stake_micro_cyx"), total("free_stake_micro_cyx"), "free")}
    </>
  );
}

function SpendingFigures({ spending }: { spending: Spending }) {
  const caveat = spending.unknown_jobs > 0 ? `, ${spending.unknown_jobs} of unknown cost` : "";
  return (
    <>
      <Stat
        label="Spent today"
        value={formatCyxAmount(spending.today_micro_cyx)}
        unit="CYX"
        hint={`${formatCyxAmount(spending.locked_micro_cyx)} locked`}
      />
      <Stat
        label="Spent in total"
        value={formatCyxAmount(spending.cost_micro_cyx)}
        unit="CYX"
        hint={formatCount(spending.jobs, "job") + caveat}
      />
    </>
  );
}
