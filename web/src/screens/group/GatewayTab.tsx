import { Download } from "lucide-react";
import { download, urlOf, useAction, useResource } from "../../api";
import {
  Card,
  ErrorNotice,
  IconButton,
  Loaded,
  Stack,
  Stat,
  Table,
  formatCount,
  formatCyxAmount,
  formatNumber,
  formatTime,
  shortId,
} from "../../ui";
import { MICRO, alignedCyx, joinFacts } from "./format";
import type { Completion, Market } from "./market";
import { Section } from "./Section";

const POLL_MS = 5000;
const COMPLETIONS_SHOWN = 20;
const NODE_SUFFIX = /:(\w{8})\w{24,36}$/;

/** Shows the gateway's money, its latest completions, and the models and nodes that it can buy from. */
export function GatewayTab() {
  const network = useResource("/v1/network", { pollMs: POLL_MS });
  const answers = useResource("/v1/answers", { pollMs: POLL_MS });
  return (
    <Loaded resource={network}>
      {(market) => (
        <Stack>
          <Funds market={market} />
          <Section name="answers">
            <Loaded resource={answers}>{({ data }) => <Completions completions={data} market={market} />}</Loaded>
          </Section>
          <Section name="models">
            <Models market={market} />
          </Section>
          <Section name="network">
            <Prices market={market} />
          </Section>
        </Stack>
      )}
    </Loaded>
  );
}

function Funds({ market }: { market: Market }) {
  const money = (label: string, microCyx: number, hint = "") => (
    <Stat
      label={label}
      value={formatCyxAmount(microCyx)}
      unit="CYX"
      hint={joinFacts(formatUsd(market, microCyx / MICRO), hint)}
    />
  );
  return (
    <div className="group-figures">
      {market.balance_cyx !== null && money("Available", Number(market.balance_cyx) * MICRO)}
      {market.locked_micro_cyx !== null && money("Locked in contracts", market.locked_micro_cyx)}
      {market.budget_left_micro_cyx !== null && money("Budget left", market.budget_left_micro_cyx)}
      {money("Spent here today", market.spent_today_micro_cyx, "including open conversations")}
      <Stat label="Nodes online" value={formatCount(market.nodes.length)} />
    </div>
  );
}

function Completions({ completions, market }: { completions: Completion[]; market: Market }) {
  const save = useAction((id: string) =>
    download(urlOf("/v1/answers/{name}/receipt", { name: id }), `${id}.receipt.json`),
  );
  return (
    <Card
      title="Completions"
      description="Which node served each recent request, and what it cost. This list holds no text."
      flush
    >
      <ErrorNotice error={save.error} />
      <Table
        label="Recent completions"
        rows={completions.slice(0, COMPLETIONS_SHOWN)}
        rowKey={(row) => `${row.at_ms} ${row.receipt_id}`}
        empty="No requests yet. The first one takes a second or two longer, because it opens a contract."
        columns={[
          { header: "When", cell: (row) => formatTime(row.at_ms) },
          { header: "Model", cell: (row) => <bdi title={row.model}>{row.model.replace(NODE_SUFFIX, ":$1")}</bdi> },
          { header: "Node", secondary: true, cell: (row) => <NodeId id={row.worker} /> },
          { header: "Key", secondary: true, cell: (row) => row.key || "–" },
          { header: "Input", numeric: true, secondary: true, cell: (row) => formatCount(row.prompt_tokens) },
          { header: "Output", numeric: true, cell: (row) => formatCount(row.generated_tokens) },
          { header: "First token", numeric: true, secondary: true, cell: (row) => `${row.first_ms} ms` },
          { header: "Tokens/s", numeric: true, secondary: true, cell: throughput },
          { header: "CYX", numeric: true, cell: (row) => alignedCyx(row.cost_micro_cyx) },
          ...usdColumns(market, (row: Completion) => row.cost_micro_cyx / MICRO),
          {
            header: "Receipt",
            numeric: true,
            cell: (row) => (
              <IconButton
                icon={Download}
                label="Save the receipt"
                onClick={() => {
                  save.run(row.receipt_id);
                }}
              />
            ),
          },
        ]}
      />
    </Card>
  );
}

function Models({ market }: { market: Market }) {
  const rows = market.models.flatMap((model) => model.offers.map((offer) => ({ ...offer, model })));
  return (
    <Card
      title="Models"
      description="The cheapest nodes for each model. Latency is measured once a node has served a request."
      flush
    >
      <Table
        label="Offers by model"
        rows={rows}
        rowKey={(row) => `${row.model.name}:${row.node}`}
        empty={
          <p className="ui-table-empty">
            No node offers a model yet. Register one on your own node with <code>cyxnode models add</code>.
          </p>
        }
        columns={[
          { header: "Model", cell: (row) => <bdi title={`${row.model.name}:${row.node}`}>{row.model.name}</bdi> },
          { header: "Node", cell: (row) => <NodeId id={row.node} /> },
          { header: "Context", numeric: true, secondary: true, cell: (row) => formatCount(row.model.context) },
          {
            header: "First token",
            numeric: true,
            secondary: true,
            cell: (row) => (row.first_ms === null ? "–" : `${row.first_ms} ms`),
          },
          { header: "Tokens/s", numeric: true, cell: (row) => (row.tokens_per_s ? row.tokens_per_s.toFixed(0) : "–") },
          { header: "CYX per 1,000 tokens", numeric: true, cell: (row) => formatNumber(row.cyx_per_1000_tokens) },
          ...usdColumns(market, (row: (typeof rows)[number]) => row.cyx_per_1000_tokens),
        ]}
      />
    </Card>
  );
}

function Prices({ market }: { market: Market }) {
  const ownNodes = new Map(market.own_nodes.map((node) => [node.id, node]));
  const offers = new Map(market.nodes.map((node) => [node.id, node]));
  const ids = new Set([...ownNodes.keys(), ...offers.keys()]);
  const rows = [...ids].map((id) => ({ id, own: ownNodes.get(id), offer: offers.get(id) }));
  return (
    <Card title="Nodes on the network" flush>
      <Table
        label="Prices by node"
        rows={rows}
        rowKey={(row) => row.id}
        empty="No node is online."
        columns={[
          {
            header: "Node",
            cell: ({ id, own }) => (own ? <span title={id}>{own.name} (yours)</span> : <NodeId id={id} />),
          },
          { header: "Device", secondary: true, cell: ({ offer }) => offer?.device ?? "does not answer" },
          { header: "Models", secondary: true, cell: ({ offer }) => (offer?.models ?? []).join(", ") || "–" },
          { header: "Region", secondary: true, cell: ({ offer }) => (offer?.region ?? "") || "–" },
          {
            header: "CYX per hour",
            numeric: true,
            cell: ({ offer }) => (offer ? formatNumber(offer.cyx_per_s * 3600) : "–"),
          },
          { header: "Earned", numeric: true, cell: ({ own }) => (own ? alignedCyx(own.earned_micro_cyx) : "–") },
        ]}
      />
    </Card>
  );
}

function NodeId({ id }: { id: string }) {
  return (
    <span className="mono" title={id}>
      {shortId(id)}
    </span>
  );
}

function throughput(completion: Completion): string {
  const seconds = (completion.ms - completion.first_ms) / 1000;
  return seconds > 0 ? (completion.generated_tokens / seconds).toFixed(0) : "–";
}

function formatUsd(market: Market, cyx: number): string {
  return market.usd_per_cyx === null ? "" : `$${formatNumber(cyx * market.usd_per_cyx)}`;
}

/** Return a column of prices in USD, or no column if the gateway has no exchange rate. */
function usdColumns<Row>(market: Market, cyxOf: (row: Row) => number) {
  if (market.usd_per_cyx === null) return [];
  return [{ header: "USD", numeric: true, secondary: true, cell: (row: Row) => formatUsd(market, cyxOf(row)) }];
}
