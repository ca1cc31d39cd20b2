import { BookOpen, Coins, LogOut, Moon, Sun } from "lucide-react";
import { useEffect, useRef, useState } from "react";

import { useAccess, useShowsPrices } from "../api";
import { signOut } from "../api/key";
import { togglePrices } from "../api/prices";
import { StatusContext, type Status, useStatus, useStatusPoll } from "../api/status";
import { useStore } from "../api/store";
import { FirstScreen } from "../screens/setup/FirstScreen";
import { SetupProgress } from "../screens/setup/parts";
import { QuitButton } from "../screens/setup/QuitButton";
import { useSetup } from "../screens/setup/useSetup";
import { Button, ConfirmDialog, formatCount, formatCyx, IconButton, useTheme } from "../ui";
import { toggleTheme } from "../ui/theme";
import { toastText } from "../ui/toast";
import { Brand } from "./Brand";
import { Banners, ConnectionBadge } from "./Connection";
import { DropAnywhere } from "./DropAnywhere";
import { navigate, useRoute } from "./router";
import { findScreen, SCREENS } from "./screens";
import { ScreenView } from "./ScreenView";

/** The navigation, connection state and banners around the current screen. */
export function Frame() {
  const { canChange } = useAccess();
  const route = useRoute();
  const status = useStatusPoll();
  const mainRef = useRef<HTMLElement>(null);
  const screen = findScreen(route.screen, !canChange);
  const setupProps = useSetup();
  const stage = setupProps?.setup.stage;
  const showsFirstScreen = (stage === "new" || stage === "removed") && ["", "group"].includes(route.screen);
  const report = status.error ? undefined : status.data;
  // A chat's contract stays open for minutes after its last reply.
  const activeJobs = report?.jobs.filter((job) => job.active && job.kind !== "converse");
  const activeCount = new Set(activeJobs?.map((job) => job.job_id)).size;
  const title = [screen?.label, earnedToday(report), activeCount && `${formatCount(activeCount)} running`, "cyxnode"]
    .filter(Boolean)
    .join(" · ");
  useEffect(() => {
    document.title = title;
  }, [title]);

  // A new page starts at its top, and the keyboard continues there.
  const path = [screen?.name, ...route.parts].join("/");
  const previousPath = useRef(path);
  useEffect(() => {
    const main = mainRef.current;
    if (!main || previousPath.current === path) return;
    previousPath.current = path;
    main.scrollTo(0, 0);
    if (!main.contains(document.activeElement)) main.focus();
  }, [path]);

  return (
    <StatusContext value={status}>
      <div className="app">
        <Button className="app-skip" onClick={() => mainRef.current?.focus()}>
          Skip to content
        </Button>
        <Brand />
        <nav className="app-nav" aria-label="Screens">
          {SCREENS.filter(({ needsGateway }) => canChange || !needsGateway).map(({ name, label, icon: Icon }) => (
            <a key={name} href={`#/${name}`} aria-current={name === screen?.name ? "page" : undefined}>
              <Icon size={18} aria-hidden />
              {label}
              {name === "runs" && activeCount > 0 && (
                <span className="app-count" aria-hidden>
                  {activeCount}
                </span>
              )}
            </a>
          ))}
        </nav>
        <Session isNew={stage === "new"} canQuit={setupProps !== null} />
        <div className="app-content">
          <Banners setup={setupProps?.setup} showsFirstScreen={showsFirstScreen} />
          {canChange && <DropAnywhere />}
          {setupProps && <SetupProgress {...setupProps} />}
          <main ref={mainRef} tabIndex={-1}>
            {setupProps && showsFirstScreen ? (
              <FirstScreen {...setupProps} />
            ) : (
              <ScreenView key={screen?.name} screen={screen} />
            )}
          </main>
        </div>
        <div className="app-toast" aria-live="polite">
          {useStore(toastText)}
        </div>
      </div>
    </StatusContext>
  );
}

function earnedToday(report: Status | undefined): string {
  if (!report?.shows_prices || !report.identities.some((identity) => identity.is_node && identity.earnings)) return "";
  return `${formatCyx(report.earnings.today.earned_micro_cyx)} today`;
}

function Session({ isNew, canQuit }: { isNew: boolean; canQuit: boolean }) {
  const showsPrices = useShowsPrices();
  const { isOwner, canChange, keyName } = useAccess();
  const isGroup = useStatus().data?.shows_prices === false;
  const isDark = useTheme() === "dark";
  const [isSigningOut, setIsSigningOut] = useState(false);
  const keylessLabel = canChange ? "No key" : "Read-only";
  return (
    <footer className="app-session">
      <div className="app-connection" role="status" aria-label="Connection">
        <ConnectionBadge isNew={isNew} />
      </div>
      <a className="app-licenses muted small" href="/licenses.txt" target="_blank">
        Licences
      </a>
      <span className="app-access muted small truncate">{isOwner ? "Owner" : keyName || keylessLabel}</span>
      {canChange && <IconButton icon={BookOpen} label="Manual" onClick={() => navigate("/manual")} />}
      {isGroup && (
        <IconButton icon={Coins} label={showsPrices ? "Hide prices" : "Show prices"} onClick={togglePrices} />
      )}
      <IconButton
        icon={isDark ? Sun : Moon}
        label={isDark ? "Use the light theme" : "Use the dark theme"}
        onClick={toggleTheme}
      />
      {keyName && (
        <IconButton
          icon={LogOut}
          label="Sign out"
          onClick={() => {
            setIsSigningOut(true);
          }}
        />
      )}
      {canQuit && <QuitButton />}
      <ConfirmDialog
        open={isSigningOut}
        title="Sign out?"
        confirmLabel="Sign out"
        onConfirm={signOut}
        onClose={() => {
          setIsSigningOut(false);
        }}
      >
        This browser forgets the key. Runs continue, and drafts are kept.
      </ConfirmDialog>
    </footer>
  );
}
