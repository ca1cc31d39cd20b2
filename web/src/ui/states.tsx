// What a screen shows besides its data: notices, and the empty, loading, error and offline states.

import {
  Check,
  CircleAlert,
  CircleCheck,
  Info,
  LoaderCircle,
  type LucideIcon,
  TriangleAlert,
  Unplug,
} from "lucide-react";
import type { ReactNode } from "react";

import { type DraftState, type Resource, toApiError } from "../api";
import { Button } from "./buttons";
import { Prose, type Tone } from "./data";
import { formatTime, settingLabel } from "./format";
import { Row } from "./layout";

interface MessageProps {
  title?: ReactNode;
  actions?: ReactNode;
  children?: ReactNode;
}

const TONE_ICONS = { neutral: Info, accent: Info, good: CircleCheck, warn: TriangleAlert, bad: CircleAlert };
const DRAFT_LABELS = { saved: "Draft saved", saving: "Saving…", local: "Kept in this browser", unsaved: "Not saved" };

export function Notice({ tone = "neutral", title, actions, children }: MessageProps & { tone?: Tone }) {
  const Icon = TONE_ICONS[tone];
  return (
    <div className="ui-notice" data-tone={tone} role={tone === "bad" ? "alert" : "status"}>
      <Icon aria-hidden />
      <div className="ui-notice-text">
        {title && <strong>{title}</strong>}
        {children && <div>{children}</div>}
      </div>
      {actions && <Row>{actions}</Row>}
    </div>
  );
}

export function ErrorNotice({ error, title, onRetry }: { error: unknown; title?: string; onRetry?: () => void }) {
  if (!error) return null;
  const { field, message, fix, offline } = toApiError(error);
  return (
    <Notice
      tone={offline ? "warn" : "bad"}
      title={title}
      actions={
        onRetry && (
          <Button
            size="small"
            onClick={() => {
              onRetry();
            }}
          >
            Try again
          </Button>
        )
      }
    >
      <Prose text={field ? `\`${settingLabel(field)}\`: ${message}` : message} />
      {fix && (
        <p className="muted">
          Fix: <Prose text={fix} />
        </p>
      )}
    </Notice>
  );
}

export function EmptyState({ icon: Icon, title, actions, children }: MessageProps & { icon: LucideIcon }) {
  return (
    <div className="ui-empty">
      <span className="ui-empty-icon">
        <Icon aria-hidden />
      </span>
      <h2>{title}</h2>
      {children && <div className="muted">{children}</div>}
      {actions && <Row>{actions}</Row>}
    </div>
  );
}

export function OfflineState() {
  return (
    <EmptyState icon={Unplug} title="Not available offline">
      This loads by itself when the studio answers again.
    </EmptyState>
  );
}

export function Loading({ label = "Loading…" }: { label?: string }) {
  return (
    <div className="ui-loading" role="status">
      <LoaderCircle className="ui-spin" aria-hidden />
      {label}
    </div>
  );
}

/** Shows a resource's data, or why there is none. While the server is unreachable, the frame dates all stale data. */
export function Loaded<T>({ resource, children }: { resource: Resource<T>; children: (data: T) => ReactNode }) {
  const { data, error, updatedAt, loading, reload } = resource;
  if (data === undefined) {
    if (error) return error.offline ? <OfflineState /> : <ErrorNotice error={error} onRetry={reload} />;
    return loading && <Loading />;
  }
  return (
    <>
      {error && !error.offline && (
        <ErrorNotice error={error} title={`Not up to date: as of ${formatTime(updatedAt)}`} onRetry={reload} />
      )}
      {children(data)}
    </>
  );
}

export function DraftStatus({ draft: { status, error } }: { draft: DraftState }) {
  const isAtRisk = status === "local" || status === "unsaved";
  return (
    <span className="ui-draft-status" data-tone={isAtRisk ? "warn" : "neutral"} title={error?.message}>
      {status === "saved" && <Check aria-hidden />}
      {isAtRisk && <TriangleAlert aria-hidden />}
      {DRAFT_LABELS[status]}
    </span>
  );
}
