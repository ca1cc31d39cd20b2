import { useState } from "react";
import { api } from "../../api";
import {
  Badge,
  Button,
  Card,
  ConfirmDialog,
  Notice,
  Prose,
  Row,
  Stack,
  formatCount,
  formatTime,
  shortId,
  toast,
} from "../../ui";
import { joinFacts } from "./format";
import type { Controls, Group, Home } from "./group";
import { ProviderRow } from "./ProviderRow";
import type { NetworkStatus, Provider } from "./status";
import { Unavailable } from "./Unavailable";

/** Lists the providers. The owner also has the member list, and sees each provider under its home. */
export function Members({ network, controls }: { network: NetworkStatus; controls: Controls | null }) {
  const [homeToRemove, setHomeToRemove] = useState<Home | null>(null);
  const [warnings, setWarnings] = useState<string[]>([]);
  const group = controls?.group;
  const homes = group?.membership?.homes ?? [];
  const enrolledNodes = new Set(homes.flatMap((home) => home.nodes));
  const removedNodes = new Set(group?.membership?.removed.flatMap((home) => home.nodes));
  const providers = network.members.filter(({ node }) => enrolledNodes.has(node) || !removedNodes.has(node));
  const restriction = group && whyNoControls(group);

  async function remove(home: Home) {
    const change = await api.delete("/v1/group/members/{name}", { name: home.key });
    setWarnings(change.warnings);
    controls?.reload();
    toast(`Removed ${home.name}`);
  }

  return (
    <Card
      title="Members"
      description={joinFacts(homes.length > 0 && formatCount(homes.length, "member"), countStates(providers))}
      flush
    >
      <ul className="group-list">
        {warnings.map((warning) => (
          <li key={warning}>
            <Notice tone="warn">
              <Prose text={warning} />
            </Notice>
          </li>
        ))}
        {homes.map((home) => (
          <li key={home.key}>
            <Row justify="between">
              <HomeName home={home} isOwn={home.key === group?.own_home} />
              {group?.can.remove && home.key !== group.own_home && (
                <Button
                  size="small"
                  aria-label={`Remove ${home.name}`}
                  onClick={() => {
                    setHomeToRemove(home);
                  }}
                >
                  Remove
                </Button>
              )}
            </Row>
            <HomeProviders providers={providers.filter(({ node }) => home.nodes.includes(node))} />
          </li>
        ))}
        {providers
          .filter(({ node }) => !enrolledNodes.has(node))
          .map((provider) => (
            <li key={provider.node}>
              <ProviderRow provider={provider} />
            </li>
          ))}
        {providers.length === 0 && (
          <li>
            <p className="muted">
              <Prose text={whyNoProviders(network)} />
            </p>
          </li>
        )}
        {restriction && (
          <li>
            <Unavailable reason={restriction} />
          </li>
        )}
      </ul>
      {homeToRemove && group && (
        <ConfirmDialog
          open
          danger
          title={`Remove ${homeToRemove.name}?`}
          confirmLabel="Remove member"
          onConfirm={() => remove(homeToRemove)}
          onClose={() => {
            setHomeToRemove(null);
          }}
        >
          <Stack gap={3}>
            <p>
              This member loses access to the network, and its open jobs end as if it had gone offline. It keeps what it
              has downloaded.
            </p>
            <p>The invite is replaced too. The other members stay, and whoever has yet to join needs the new file.</p>
          </Stack>
        </ConfirmDialog>
      )}
    </Card>
  );
}

function HomeName({ home, isOwn }: { home: Home; isOwn: boolean }) {
  return (
    <div className="group-home">
      <span className="group-avatar" aria-hidden>
        {Array.from(home.name)[0]}
      </span>
      <div>
        <strong>
          <bdi>{home.name}</bdi>
        </strong>{" "}
        {isOwn && <Badge tone="accent">you</Badge>}
        <p className="muted small" title={home.key}>
          {shortId(home.key)} · joined {formatTime(home.enrolled_at_s * 1000)}
        </p>
      </div>
    </div>
  );
}

function HomeProviders({ providers }: { providers: Provider[] }) {
  if (providers.length === 0) return null;
  return (
    <div className="group-providers">
      {providers.map((provider) => (
        <ProviderRow key={provider.node} provider={provider} />
      ))}
    </div>
  );
}

function countStates(providers: Provider[]): string {
  const counts = new Map<string, number>();
  for (const { state } of providers) counts.set(state, (counts.get(state) ?? 0) + 1);
  const states = [...counts].map(([state, count]) => `${count} ${state}`).join(", ");
  return states && `${formatCount(providers.length, "provider")}: ${states}`;
}

function whyNoProviders(network: NetworkStatus): string {
  if (network.checked_at_ms === null) return "Looking for providers…";
  if (network.problems.length > 0) return "No provider is known, and the network cannot be reached.";
  return "No provider has joined yet.";
}

function whyNoControls(group: Group): string {
  if (group.can.invite && group.can.remove) return "";
  if (group.is_founder) return "The network has no member list yet. `cyxnode network run` creates it.";
  if (group.network) return "Only the founder can invite and remove members, on the machine that runs the network.";
  return "This network has no invite or member list. `cyxnode network create` starts one that has both.";
}
