import { useAccess, useResource, useStatus } from "../../api";
import { navigate, useRoute } from "../../app/router";
import { ErrorNotice, Loaded, Notice, Page, Prose, Stack, Tabs } from "../../ui";
import { MachineCard } from "../setup/MachineCard";
import { ChecksTab } from "./ChecksTab";
import { EarningsTab } from "./EarningsTab";
import { GatewayTab } from "./GatewayTab";
import type { Controls } from "./group";
import { InviteButton } from "./InviteButton";
import { OverviewTab } from "./OverviewTab";
import type { Status } from "./status";
import { OwnerOnly } from "./Unavailable";
import "./group.css";

const POLL_MS = 3000;

export default function GroupScreen() {
  const status = useStatus();
  const { isOwner } = useAccess();
  const group = useResource(isOwner ? "/v1/group" : null, { pollMs: POLL_MS });
  const controls = group.data ? { group: group.data, reload: group.reload } : null;
  const networkName = status.data?.network?.name;
  return (
    <Page
      title="Group"
      description={
        networkName ? (
          <>
            The members and machines of the network “<bdi>{networkName}</bdi>”.
          </>
        ) : (
          "The members and machines of your network."
        )
      }
      actions={controls?.group.can.invite && <InviteButton controls={controls} />}
    >
      <Stack>
        <OwnerOnly />
        <MachineCard />
        {!status.error && <ErrorNotice error={group.error} onRetry={group.reload} />}
        <Loaded resource={status}>{(data) => <GroupTabs status={data} controls={controls} />}</Loaded>
      </Stack>
    </Page>
  );
}

function GroupTabs({ status, controls }: { status: Status; controls: Controls | null }) {
  const { level, isOwner, seesAll } = useAccess();
  const target = useRoute().parts[0] ?? "";
  const notes = status.notes.map((note) => (
    <Notice key={note} tone="warn">
      <Prose text={note} />
    </Notice>
  ));
  if (level !== "readonly" && !seesAll)
    return (
      <Stack>
        {notes}
        <GatewayTab />
      </Stack>
    );

  const overview = {
    value: "overview",
    label: "Overview",
    sections: ["members", "nodes"],
    panel: <OverviewTab status={status} controls={controls} />,
  };
  const tabs = [
    overview,
    { value: "earnings", label: "Earnings", sections: ["balances"], panel: <EarningsTab status={status} /> },
  ];
  if (isOwner)
    tabs.push({ value: "checks", label: "Checks", sections: [], panel: <ChecksTab group={controls?.group} /> });
  if (status.gateway)
    tabs.push({
      value: "gateway",
      label: "Gateway",
      sections: ["answers", "models", "network"],
      panel: <GatewayTab />,
    });
  const tab = tabs.find(({ value, sections }) => value === target || sections.includes(target)) ?? overview;
  return (
    <Tabs
      label="Parts of the group"
      options={tabs}
      value={tab.value}
      onChange={(value) => {
        navigate(`/group/${value}`);
      }}
    >
      <Stack>
        {notes}
        {tab.panel}
      </Stack>
    </Tabs>
  );
}
