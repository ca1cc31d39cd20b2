import { Compass, Eye, TriangleAlert } from "lucide-react";
import { Component, memo, type ReactNode, Suspense, useEffect } from "react";

import { toApiError, useAccess, useOnline } from "../api";
import { online } from "../api/client";
import { loadedDraftCount } from "../api/drafts";
import { useStore } from "../api/store";
import { Button, EmptyState, LinkButton, Loading, OfflineState, Page } from "../ui";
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

function Failure({ screen, reason }: { screen: Screen; reason: string }) {
  return (
    <Page title={screen.label}>
      <EmptyState
        icon={TriangleAlert}
        title="This screen cannot be shown"
        actions={
          <Button variant="primary" onClick={reloadPage}>
            Reload
          </Button>
        }
      >
        <p role="alert">{reason}</p>
        <p>Your runs are not affected.</p>
      </EmptyState>
    </Page>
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
    return error ? <Failure screen={this.props.screen} reason={error.message} /> : this.props.children;
  }
}
