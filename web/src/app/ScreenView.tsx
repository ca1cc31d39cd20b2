import { Compass, Eye, TriangleAlert } from "lucide-react";
import { Component, memo, type ReactNode, Suspense, useEffect, useState } from "react";

import { deleteDraft, toApiError, useAccess, useOnline } from "../api";
import { online } from "../api/client";
import { loadedDraftCount } from "../api/drafts";
import { useStore } from "../api/store";
import { Button, ConfirmDialog, EmptyState, LinkButton, Loading, OfflineState, Page } from "../ui";
import { route } from "./router";
import { loadScreen, type Screen, screenComponents } from "./screens";

function reloadPage(): void {
  location.reload();
}

export const ScreenView = memo(function ScreenView({ screen }: { screen: Screen | undefined }) {
  const { canChange } = useAccess();
  if (!screen) {
    return (
      <Page title="Not found">
        <EmptyState
          icon={Compass}
          title="There is no screen at this address"
          actions={<LinkButton href="#/">Go to the first screen</LinkButton>}
        />
      </Page>
    );
  }
  if (screen.needsGateway && !canChange) {
    return (
      <Page title={screen.label}>
        <EmptyState icon={Eye} title="This port is read-only">
          Run <code>cyxnode studio</code> to fine-tune, chat and edit models.
        </EmptyState>
      </Page>
    );
  }
  return <LazyScreen screen={screen} />;
});

function LazyScreen({ screen }: { screen: Screen }) {
  const Content = useStore(screenComponents)[screen.name];
  const isOnline = useOnline();
  // React holds a fallback for 300 ms unless its parent renders again, so render when a draft has loaded.
  useStore(loadedDraftCount);
  useEffect(() => {
    if (isOnline) void loadScreen(screen);
  }, [screen, isOnline]);
  // A browser remembers a failed import until the page is loaded again.
  useEffect(
    () =>
      online.subscribe(() => {
        if (Content === "failed" && online.get()) reloadPage();
      }),
    [Content],
  );

  const fallback = isOnline ? (
    <Loading />
  ) : (
    <Page title={screen.label}>
      <OfflineState />
    </Page>
  );
  if (!Content) return fallback;
  if (Content === "failed") {
    return isOnline ? (
      <Failure screen={screen} reason="Its code did not load. cyxnode may have been updated." />
    ) : (
      fallback
    );
  }
  return (
    <ErrorBoundary screen={screen}>
      <Suspense fallback={fallback}>
        <Content />
      </Suspense>
    </ErrorBoundary>
  );
}

function Failure({ screen, reason, children }: { screen: Screen; reason: string; children?: ReactNode }) {
  const actions = (
    <>
      <Button variant="primary" onClick={reloadPage}>
        Reload
      </Button>
      {children}
    </>
  );
  return (
    <Page title={screen.label}>
      <EmptyState icon={TriangleAlert} title="This screen cannot be shown" actions={actions}>
        <p role="alert">{reason}</p>
        <p>Your runs are not affected.</p>
      </EmptyState>
    </Page>
  );
}

/** A draft that breaks its screen would do so again after every reload. A screen's draft has the screen's name. */
function DiscardDraft({ screen }: { screen: Screen }) {
  const [isAsking, setIsAsking] = useState(false);
  return (
    <>
      <Button onClick={() => setIsAsking(true)}>Discard the draft</Button>
      <ConfirmDialog
        danger
        open={isAsking}
        title="Discard the draft?"
        confirmLabel="Discard"
        onConfirm={() => deleteDraft(screen.name).then(reloadPage)}
        onClose={() => setIsAsking(false)}
      >
        What you entered on this screen is deleted. Try this if reloading does not help.
      </ConfirmDialog>
    </>
  );
}

/** Confines an exception to its screen, until the route changes. */
class ErrorBoundary extends Component<{ screen: Screen; children: ReactNode }, { error: Error | null }> {
  override state: { error: Error | null } = { error: null };
  #unsubscribe?: () => void;

  static getDerivedStateFromError(error: unknown) {
    return { error: toApiError(error) };
  }

  override componentDidMount() {
    this.#unsubscribe = route.subscribe(() => {
      this.setState({ error: null });
    });
  }

  override componentWillUnmount() {
    this.#unsubscribe?.();
  }

  override render() {
    const { error } = this.state;
    const { screen, children } = this.props;
    if (!error) return children;
    return (
      <Failure screen={screen} reason={error.message}>
        <DiscardDraft screen={screen} />
      </Failure>
    );
  }
}
