/** Shows what a run would cost, and starts exactly that run. */

import { Play } from "lucide-react";
import { useRef } from "react";

import { api, ApiError, useAction, useOnline, useShowsPrices, useStatus } from "../api";
import { navigate } from "../app/router";
import { Button, Card, ErrorNotice, formatCyx, Notice, Progress, Prose, settingLabel } from "../ui";
import { CommandButton } from "./CommandButton";
import { QuoteDetails } from "./QuoteDetails";
import { capitalized, problemText } from "./schema";
import type { Quote } from "./useQuote";
import "./forms.css";

interface Props {
  quote: Quote;
  /** Says what the form lacks while it is not ready. */
  missing: string;
  onStarted?: () => void;
}

export function QuotePanel({ quote, missing, onStarted }: Props) {
  const { task, check } = quote;
  const isOnline = useOnline();
  const offer = isOnline && task.data?.status === "ready" ? task.data : undefined;
  const showsPrices = useShowsPrices() || Boolean(offer && !offer.estimate.reason && offer.estimate.shows_prices);
  const isGroup = useStatus().data?.shows_prices === false;
  // A start whose response was lost may have bought the run, so the next click repeats that very request.
  const attempt = useRef<{ id: string; settings: string }>(undefined);
  const starting = useAction(async (id: string) => {
    const settings = JSON.stringify(quote.body);
    if (attempt.current?.settings !== settings) attempt.current = { id, settings };
    try {
      const run = await api.post("/v1/studio/quotes/{name}/start", { name: attempt.current.id });
      onStarted?.();
      navigate(`/runs/${run.id}`);
    } catch (error) {
      if (error instanceof ApiError && !error.offline && error.status < 500) attempt.current = undefined;
      task.retry();
      throw error;
    }
  });
  return (
    <Card title="Quote">
      <div className="forms-quote">
        {offer ? (
          <QuoteDetails quote={offer} showsPrices={showsPrices} />
        ) : (
          <QuoteStatus quote={quote} missing={missing} />
        )}
        {starting.error?.offline ? (
          <Notice tone="warn" title="The run may have started">
            The response was lost. Start again with the same settings: it is bought only once.
          </Notice>
        ) : (
          <ErrorNotice error={starting.error} />
        )}
        <div className="forms-quote-actions">
          <Button
            variant="primary"
            icon={Play}
            disabled={!offer?.id}
            busy={starting.busy}
            onClick={() => offer?.id && starting.run(offer.id)}
          >
            Start training
          </Button>
          <CommandButton
            body={quote.body}
            disabled={!quote.isReady || !isOnline || check.latest?.errors.length !== 0}
          />
        </div>
        <p className="muted small" role="status">
          {showsPrices &&
            !!offer?.limit_micro_cyx &&
            `You pay at most ${formatCyx(offer.limit_micro_cyx)}${isGroup ? " of test money" : ""}, even if a provider fails and another takes over. `}
          {offer?.limit_micro_cyx
            ? "The provider and the jurors can read your data."
            : `Nothing is ${showsPrices ? "paid or sent" : "sent"} to a provider until you start.`}
        </p>
      </div>
    </Card>
  );
}

function QuoteStatus({ quote: { task, check, isReady }, missing }: Props) {
  const isOnline = useOnline();
  if (!isOnline || task.isOffline)
    return <p className="muted">There is no quote while the studio cannot be reached.</p>;
  if (!isReady) return <p className="muted">{missing}</p>;
  const problem = check.latest?.errors[0] ?? check.problem ?? task.problem;
  if (problem) {
    return (
      <Notice
        tone="bad"
        title={problem.field ? `Check ${settingLabel(problem.field).replaceAll("_", " ")}` : "No quote"}
      >
        <p>
          <Prose text={problemText(problem)} />
        </p>
        {task.problem && (
          <Button size="small" onClick={task.retry}>
            Try again
          </Button>
        )}
      </Notice>
    );
  }
  return (
    <>
      <Progress label="Preparing the quote" value={null} />
      <p className="muted">{capitalized(task.phase ?? "preparing the job")}…</p>
    </>
  );
}
