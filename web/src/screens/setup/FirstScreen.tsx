import { useState } from "react";

import { api, useAction } from "../../api";
import { navigate } from "../../app/router";
import { Button, Card, ErrorNotice, Field, Grid, Input, Notice, Page, Row, Stack } from "../../ui";
import { JoinCard } from "./JoinCard";
import { MenuButton, SwitchButton } from "./parts";
import type { SetupProps } from "./useSetup";

/** Offers the ways into a network to a home that has none. */
export function FirstScreen(props: SetupProps) {
  return (
    <Page
      title="Get started"
      description="Choose where your models train. In a private group, CYX is test money: it is free and has no value."
      actions={<MenuButton {...props} />}
    >
      <Stack>
        {!props.setup.is_linux && <Notice>This machine can join a group. The other choices need Linux.</Notice>}
        {props.setup.node_waits && (
          <Notice>
            Waiting: {props.setup.node_waits}. This machine joins and shares by itself when the group is back, unless
            you choose something else below.
          </Notice>
        )}
        <JoinCard {...props} />
        <Grid min={320}>
          <Card title="Try it on this machine">
            <Stack gap={3}>
              <p>Train and chat on your own GPU or CPU. Nobody else can connect, and you can join a group later.</p>
              <SwitchButton {...props} choice="trial" enabled>
                Try it here
              </SwitchButton>
            </Stack>
          </Card>
          <NewGroupCard {...props} />
        </Grid>
      </Stack>
    </Page>
  );
}

function NewGroupCard({ setup, reload }: SetupProps) {
  const [name, setName] = useState("");
  const [displayName, setDisplayName] = useState("");
  const [host, setHost] = useState("");
  const create = useAction(async () => {
    const body = { name: name.trim(), display_name: displayName.trim(), host: host.trim() };
    await api.post("/v1/studio/setup/group", { body });
    reload();
    navigate("/group");
  });
  return (
    <Card title="Start a group">
      <Stack gap={3}>
        <p>
          The group works while the studio runs on this machine, which may ask your router to forward its ports. You can
          then invite friends and share this GPU.
        </p>
        <Field label="Name of the group">
          <Input value={name} onChange={(event) => setName(event.target.value)} />
        </Field>
        <Field label="Your name" help="Members see it. The default is this machine's name.">
          <Input value={displayName} onChange={(event) => setDisplayName(event.target.value)} />
        </Field>
        <Field label="Address of this machine" help="Leave it empty, unless friends use a VPN or a DNS name.">
          <Input value={host} onChange={(event) => setHost(event.target.value)} />
        </Field>
        <ErrorNotice error={create.error} />
        <Row>
          <Button disabled={!name || !setup.is_linux || !!setup.activity} onClick={() => create.run()}>
            Start the group
          </Button>
        </Row>
      </Stack>
    </Card>
  );
}
