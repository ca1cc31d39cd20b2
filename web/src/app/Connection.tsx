// Tells apart a server that does not answer from one that reports an outage of the network or the chain.

import type { ReactNode } from "react";

import { type Schemas, useAccess, useOnline, useShowsPrices, useStatus } from "../api";
import { draftRefusal } from "../api/drafts";
import { useStore } from "../api/store";
import { hasQuit } from "../screens/setup/QuitButton";
import { Badge, Button, ErrorNotice, formatTime, LinkButton, Notice, Prose } from "../ui";
import { useRoute } from "./router";

export function ConnectionBadge({ isNew }: { isNew: boolean }) {
  const { data, error } = useStatus();
  if (!useOnline())
    return (
      <Badge dot tone="bad">
        Offline
      </Badge>
    );
  if (isNew) return <Badge dot>Not set up</Badge>;
  if (error)
    return (
      <Badge dot tone="warn">
        Not up to date
      </Badge>
    );
  if (data?.outages.length)
    return (
      <Badge dot tone="warn">
        Outage
      </Badge>
    );
  return (
    <Badge dot tone={data?.live ? "good" : "neutral"}>
      {data?.live ? "Live" : "Checking…"}
    </Badge>
  );
}

export function Banners({ setup, showsFirstScreen }: { setup?: Schemas["SetupState"]; showsFirstScreen: boolean }) {
  const { data, error, updatedAt, reload } = useStatus();
  const { canChange, seesAll } = useAccess();
  const refusal = useStore(draftRefusal);
  const { screen } = useRoute();
  const isQuit = useStore(hasQuit);
  const showsTestMoney = useShowsPrices() && data?.shows_prices === false;
  if (!useOnline()) {
    if (isQuit) return <Notice title="You have quit the studio">You can close this tab.</Notice>;
    return (
      <Notice
        tone="bad"
        title={canChange ? "The studio does not answer" : "cyxnode does not answer"}
        actions={
          <Button size="small" onClick={reload}>
            Reconnect
          </Button>
        }
      >
        {updatedAt !== null && `What you see is as of ${formatTime(updatedAt)}. `}
        {canChange && "Drafts are kept in this browser. "}
        This page reconnects once cyxnode runs again.
      </Notice>
    );
  }
  const setupLink = !showsFirstScreen && (
    <LinkButton size="small" href="#/">
      Get started
    </LinkButton>
  );
  let setupNotice: ReactNode = null;
  if (setup?.stage === "removed")
    setupNotice = (
      <Notice tone="warn" title="You were removed from the group" actions={setupLink}>
        Your runs and chats are still here. To train again, ask for a new invite, try it on this machine, or start a
        group.
      </Notice>
    );
  if (setup?.stage === "new")
    setupNotice = setupLink && <Notice title="Choose where your models train" actions={setupLink} />;
  const outages = error || setupNotice !== null || setup?.activity ? [] : (data?.outages ?? []);
  const fix = data?.network?.problems[0]?.fix;
  return (
    <>
      {setupNotice}
      {showsTestMoney && <Notice>CYX is test money in this group: it is free and has no value.</Notice>}
      {error && !error.offline && <ErrorNotice error={error} title="The network's state is unknown" />}
      {outages.length > 0 && (
        <Notice
          tone="warn"
          title={outages.join(" · ")}
          actions={
            seesAll &&
            screen !== "group" && (
              <LinkButton size="small" href="#/group">
                See why
              </LinkButton>
            )
          }
        >
          {fix && screen !== "group" && <Prose text={fix} />}
        </Notice>
      )}
      <ErrorNotice error={refusal} title="A draft is not saved in the studio" />
    </>
  );
}
