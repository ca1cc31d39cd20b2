import { Coins } from "lucide-react";
import { Card, EmptyState, Stack, Table, formatCyxAmount, formatSol, formatTime, shortId } from "../../ui";
import { EarningsChart, SOURCES } from "./EarningsChart";
import { alignedCyx } from "./format";
import { Section } from "./Section";
import type { Amounts, Earnings, Identity, Status } from "./status";

export function EarningsTab({ status }: { status: Status }) {
  return (
    <Stack>
      <Card title="Earnings" description="What this home's nodes were paid, in CYX.">
        {status.earnings.days.length > 0 ? (
          <div className="group-earnings">
            <EarningsChart days={status.earnings.days} />
            <Sources earnings={status.earnings} />
          </div>
        ) : (
          <EmptyState icon={Coins} title="No earnings are recorded">
            A node earns by training, serving models and verifying. <code>cyxnode up</code> starts one.
          </EmptyState>
        )}
      </Card>
      <Section name="balances">
        <BalanceTable identities={status.identities} />
      </Section>
    </Stack>
  );
}

interface SourceRow {
  field: keyof Amounts;
  label: string;
  help?: string;
}

function Sources({ earnings: { today, lifetime } }: { earnings: Earnings }) {
  const unlessZero = (row: SourceRow) => (lifetime[row.field] === 0 ? [] : [row]);
  const rows: SourceRow[] = [
    ...SOURCES,
    ...unlessZero({ field: "undated_micro_cyx", label: "Work without a date" }),
    {
      field: "earned_micro_cyx",
      label: "Earned",
      help: `Net of ${alignedCyx(lifetime.shares_micro_cyx)} CYX that went to jurors and the treasury`,
    },
    { field: "lost_micro_cyx", label: "Lost", help: "Stake lost, mostly as deposits of failed claims" },
    { field: "fee_lamports", label: "Fees paid", help: "Solana transaction fees" },
    ...unlessZero({
      field: "refund_lamports",
      label: "Fees refunded",
      help: "What buyers paid towards those fees, up to release 0.4.0",
    }),
  ];
  return (
    <Table
      label="Earnings by source"
      rows={rows}
      rowKey={(row) => row.field}
      columns={[
        { header: "Source", cell: (row) => <span title={row.help}>{row.label}</span> },
        { header: "Today", numeric: true, cell: (row) => <Amount amounts={today} field={row.field} /> },
        { header: "Total", numeric: true, cell: (row) => <Amount amounts={lifetime} field={row.field} /> },
      ]}
    />
  );
}

function Amount({ amounts, field }: { amounts: Amounts; field: keyof Amounts }) {
  const amount = amounts[field];
  if (field.endsWith("_lamports")) return formatSol(amount);
  if (field === "earned_micro_cyx") return <strong>{alignedCyx(amount)}</strong>;
  if (field === "lost_micro_cyx" && amount > 0) return <span className="group-loss">{alignedCyx(amount)}</span>;
  return alignedCyx(amount);
}

function BalanceTable({ identities }: { identities: Identity[] }) {
  const rows = identities.flatMap(({ name, address, balances }) => (balances ? [{ name, address, ...balances }] : []));
  return (
    <Card title="Balances" description="The CYX of each identity in this home." flush>
      <Table
        label="Balances by identity"
        rows={rows}
        rowKey={(row) => row.name}
        empty="No balance has been read from the chain yet."
        columns={[
          { header: "Identity", cell: (row) => row.name },
          {
            header: "Address",
            secondary: true,
            cell: (row) => (
              <span className="mono" title={row.address}>
                {shortId(row.address)}
              </span>
            ),
          },
          { header: "Wallet", numeric: true, cell: (row) => formatCyxAmount(row.wallet_micro_cyx) },
          { header: "Escrow", numeric: true, cell: (row) => formatCyxAmount(row.escrow_micro_cyx) },
          { header: "Stake", numeric: true, cell: (row) => formatCyxAmount(row.stake_micro_cyx) },
          { header: "Deposits", numeric: true, secondary: true, cell: (row) => formatCyxAmount(row.at_risk_micro_cyx) },
          { header: "For fees", numeric: true, secondary: true, cell: (row) => formatSol(row.wallet_lamports) },
          { header: "As of", numeric: true, secondary: true, cell: (row) => formatTime(row.read_at_ms) },
        ]}
      />
    </Card>
  );
}
