import { Code, Download, Info, LoaderCircle } from "lucide-react";
import { useState } from "react";

import { download, urlOf, useAction, useShowsPrices } from "../../api";
import {
  Badge,
  Button,
  CopyButton,
  Dialog,
  Disclosure,
  ErrorNotice,
  Facts,
  formatCount,
  formatCyx,
  IconButton,
  Notice,
  Progress,
  Prose,
  shortId,
} from "../../ui";
import { unlistedLabel } from "./choices";
import { Markdown } from "./Markdown";
import { NUMBER_SETTINGS } from "./SettingsDialog";
import type { Choice, Exchange, Reply } from "./types";

const KINDS = { adapter: "Fine-tuned", checkpoint: "Checkpoint", base: "Base", served: "Served" };
const ENDINGS: Partial<Record<Reply["state"], string>> = {
  length: "Cut off at the token limit.",
  stopped: "Stopped.",
  interrupted: "Interrupted, because the studio was stopped. The cost shown may be incomplete.",
};

const seconds = (value: number | null) => (value === null ? "–" : `${value.toFixed(1)} s`);
const cost = (reply: Reply) => formatCyx(reply.cost_micro_cyx) + (reply.usd ? ` ($${reply.usd.toPrecision(2)})` : "");

interface ReplyProps {
  reply: Reply;
  exchange: Exchange;
}

export function ReplyCard({ reply, exchange, choice }: ReplyProps & { choice: Choice | undefined }) {
  const showsPrices = useShowsPrices();
  const [showsDetails, setShowsDetails] = useState(false);
  const [isRaw, setIsRaw] = useState(false);
  const isActive = reply.state === "active";
  const isThinking = isActive && !reply.text;
  const label = choice?.label ?? unlistedLabel(reply.model);
  const cause = reply.is_cut_by_budget ? "Cut off to keep within the budget." : ENDINGS[reply.state];
  const ending = reply.state === "complete" && !reply.text.trim() ? "The reply is empty." : cause;
  return (
    <article className="chat-reply" data-state={reply.state} aria-label={`Reply of ${label}`} aria-busy={isActive}>
      <header>
        <strong className="truncate" title={reply.model}>
          {label}
        </strong>
        {choice && <Badge tone={choice.base ? "accent" : "neutral"}>{KINDS[choice.kind]}</Badge>}
        {isActive && <LoaderCircle className="ui-spin" aria-hidden />}
      </header>
      {reply.reasoning && (
        <Disclosure summary={isThinking ? "Thinking…" : "Reasoning"} open={isThinking}>
          <p className="chat-reasoning muted" dir="auto">
            {reply.reasoning.trim()}
          </p>
        </Disclosure>
      )}
      {reply.text && <Markdown text={reply.text} isRaw={isRaw} />}
      {isThinking && !reply.reasoning && (
        <div className="chat-loading muted small">
          <span>
            {reply.loading?.activity ?? "Waiting for a worker"}… {reply.loading?.amount}
          </span>
          <Progress label="Loading the model" value={reply.loading?.fraction ?? null} />
        </div>
      )}
      {reply.error && (
        <Notice
          tone={reply.state === "busy" ? "warn" : "bad"}
          title={reply.state === "busy" ? "No node is free" : "The reply failed"}
        >
          <Prose text={reply.error.replaceAll(reply.model, () => label)} />
          {reply.fix && (
            <p className="muted">
              Fix: <Prose text={reply.fix} />
            </p>
          )}
        </Notice>
      )}
      {reply.cpu_notice && <p className="muted small">This node is slow: {reply.cpu_notice}.</p>}
      {ending && <p className="muted small">{ending}</p>}
      {!isActive && (
        <footer>
          <span className="chat-figures muted small">
            {showsPrices && <b className="chat-cost">{cost(reply)}</b>}
            {reply.worker && (
              <>
                <span>{formatCount(reply.generated_tokens, "token")}</span>
                <span>{seconds(reply.duration_s)}</span>
                {reply.quantisation && <span title="Quantisation">{reply.quantisation}</span>}
                <span title={`Node ${reply.worker}`}>{reply.worker_name || shortId(reply.worker)}</span>
              </>
            )}
          </span>
          {reply.text && (
            <IconButton
              icon={Code}
              size="small"
              label="Raw text"
              aria-pressed={isRaw}
              onClick={() => setIsRaw(!isRaw)}
            />
          )}
          {reply.text && <CopyButton text={reply.text} variant="ghost" />}
          {reply.worker && (
            <IconButton icon={Info} size="small" label="Details" onClick={() => setShowsDetails(true)} />
          )}
        </footer>
      )}
      {showsDetails && <Details reply={reply} exchange={exchange} onClose={() => setShowsDetails(false)} />}
    </article>
  );
}

function Details({ reply, exchange, onClose }: ReplyProps & { onClose: () => void }) {
  const receipt = useAction(() =>
    download(urlOf("/v1/answers/{name}/receipt", { name: reply.receipt }), `${reply.receipt}.json`),
  );
  const settings = { ...exchange.settings, seed: exchange.seed };
  const givenSettings = NUMBER_SETTINGS.filter(({ name }) => name in settings);
  return (
    <Dialog
      open
      title="Details of the reply"
      onClose={onClose}
      actions={
        <Button icon={Download} busy={receipt.busy} onClick={() => receipt.run()}>
          Receipt
        </Button>
      }
    >
      <Facts
        items={[
          ["Model", <code>{reply.model}</code>],
          ["Cost", cost(reply)],
          ["Tokens", `${formatCount(reply.prompt_tokens)} read, ${formatCount(reply.generated_tokens)} generated`],
          ["Time", `${seconds(reply.duration_s)}, first token after ${seconds(reply.first_token_s)}`],
          ["Node", <code>{reply.worker}</code>],
          ["Contract", <code>{reply.job}</code>],
          ["System prompt", settings.system ?? "None"],
          ...givenSettings.map(({ name, label }): [string, string] => [label, String(settings[name])]),
        ]}
      />
      <ErrorNotice error={receipt.error} />
    </Dialog>
  );
}
