import { Users } from "lucide-react";
import { Card, CodeBlock, EmptyState, Grid, Stack } from "../../ui";
import { Figures } from "./Figures";
import { Findings } from "./Findings";
import type { Controls } from "./group";
import { Members } from "./Members";
import { Nodes } from "./Nodes";
import { Section } from "./Section";
import type { Status } from "./status";
import { OpenJobs, Queues } from "./Waiting";

const FIRST_STEPS = [
  { goal: "Try it on this machine", command: "cyxnode studio --local" },
  { goal: "Start a group", command: "cyxnode network create" },
  { goal: "Earn in a friend's group", command: "cyxnode up INVITE" },
  { goal: "Train in a friend's group", command: "cyxnode network join INVITE" },
];

export function OverviewTab({ status, controls }: { status: Status; controls: Controls | null }) {
  const { network } = status;
  const isUnused = status.identities.every(({ name }) => name === status.gateway) && status.jobs.length === 0;
  const isAlone = network?.checked_at_ms ? network.problems[0]?.code === "no_network" : !status.gateway;
  if (isUnused && isAlone) return <Welcome home={status.home} />;
  return (
    <Stack>
      <Findings findings={network?.problems ?? []} tone="bad" />
      <Findings findings={network?.warnings ?? []} tone="warn" />
      <Figures status={status} />
      {network && (
        <Section name="members">
          <Members network={network} controls={controls} />
        </Section>
      )}
      <Section name="nodes">
        <Nodes status={status} controls={controls} />
      </Section>
      {network && <Queues network={network} />}
      {network && <OpenJobs network={network} />}
    </Stack>
  );
}

function Welcome({ home }: { home: string }) {
  return (
    <Card>
      <EmptyState icon={Users} title="Nothing has run here yet">
        No node and no buyer has used <code>{home}</code>. This page updates by itself.
      </EmptyState>
      <Grid min={380}>
        {FIRST_STEPS.map(({ goal, command }) => (
          <Stack key={goal} gap={2}>
            <strong>{goal}</strong>
            <CodeBlock text={command} label={goal} />
          </Stack>
        ))}
      </Grid>
    </Card>
  );
}
