import { useShowsPrices } from "../../api";
import { Card, Row, formatCount, formatCyx, formatDuration, shortId } from "../../ui";
import { useSetup } from "../setup/useSetup";
import { Findings } from "./Findings";
import { joinFacts } from "./format";
import type { Controls } from "./group";
import { NodeControls } from "./NodeControls";
import { Slot } from "./Slot";
import { StateBadge } from "./StateBadge";
import type { Identity, Status } from "./status";
import { Unavailable } from "./Unavailable";

interface Props {
  status: Status;
  controls: Controls | null;
}

/** Shows the home's own nodes: their state, why they have no work, their slots and their controls. */
export function Nodes({ status, controls }: Props) {
  const nodes = status.identities.filter((identity) => identity.is_node);
  const canShare = useSetup() !== null;
  const advice = canShare ? "“Share this GPU” starts one." : "`cyxnode up` starts one.";
  const reason =
    controls?.group.can.control === false
      ? "Nodes run only on Linux and in WSL2, so there is nothing to pause here."
      : `This home has no node, so there is nothing to pause and no hours to set. ${advice}`;
  return (
    <Card title="Your nodes" flush>
      <ul className="group-list">
        {nodes.map((node) => (
          <OwnNode
            key={node.name}
            node={node}
            status={status}
            controls={controls}
            canShare={canShare && node.name === "node"}
          />
        ))}
        {nodes.length === 0 && (
          <li>
            <Unavailable reason={reason} />
          </li>
        )}
      </ul>
    </Card>
  );
}

function OwnNode({ node, status, controls, canShare }: Props & { node: Identity; canShare: boolean }) {
  const showsPrices = useShowsPrices();
  const report = node.running;
  const isSilent = node.findings.some(({ code }) => code === "no_answer");
  const rules = controls?.group.nodes.find(({ name }) => name === node.name);
  const jobs = status.jobs.filter((job) => job.identity === node.name);
  const hasButtons = Boolean(rules && controls?.group.can.control);
  // A button on this page does what these commands would.
  const findings = node.findings.map((finding) => {
    if (finding.code === "paused" && hasButtons) return { ...finding, fix: "" };
    if (finding.code === "not_running" && canShare && finding.fix.startsWith("Start it"))
      return { ...finding, fix: "“Share this GPU” starts it." };
    return finding;
  });
  const transition = node.findings.find(({ code }) => code === "starting" || code === "stopping")?.code;
  return (
    <li className="group-node" aria-label={node.name}>
      <div className="group-node-summary">
        <Row gap={2}>
          <h3>{node.name}</h3>
          <span className="muted small mono" title={node.address}>
            {shortId(node.address)}
          </span>
          <StateBadge state={report?.state ?? transition ?? (isSilent ? "unreachable" : "offline")} />
        </Row>
        <p className="muted small">{describe(node, status.at_ms, showsPrices)}</p>
        {node.scripts_from.length > 0 && (
          <p className="muted small">Runs scripts from {node.scripts_from.join(", ")} (not verified)</p>
        )}
        {rules && controls?.group.can.control && <NodeControls rules={rules} controls={controls} />}
        <Findings findings={findings} tone="warn" />
      </div>
      {report && report.slots.length > 0 && (
        <div className="group-slots">
          {report.slots.map((slot) => (
            <Slot key={slot.id} slot={slot} report={report} jobs={jobs} />
          ))}
        </div>
      )}
    </li>
  );
}

function describe({ earnings, running: report }: Identity, nowMs: number, showsPrices: boolean): string {
  const income = showsPrices && earnings ? `${formatCyx(earnings.today.earned_micro_cyx)} today` : "";
  if (!report) return income;
  const { bid = 0, won = 0 } = report.bids;
  const uptimeMinutes = Math.floor((nowMs - report.started_at_ms) / 60_000);
  return joinFacts(
    income,
    showsPrices && `asks ${formatCyx(report.rate_micro_cyx_per_s)}/s`,
    showsPrices && bid > 0 && `won ${won} of ${formatCount(bid, "bid")}`,
    formatCount(report.peers, "peer"),
    uptimeMinutes > 0 ? `up ${formatDuration(60 * uptimeMinutes)}` : "just started",
  );
}
