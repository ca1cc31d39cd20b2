/** The figures of a quote: cost, start, duration, verification, and the fit of each provider. */

import { CircleCheck, CircleMinus, ShieldAlert, ShieldCheck } from "lucide-react";

import {
  Disclosure,
  formatBytes,
  formatCount,
  formatCyx,
  formatCyxAmount,
  formatDuration,
  Notice,
  Prose,
  shortId,
} from "../ui";
import { capitalized, problemText } from "./schema";
import type { Provider, ReadyQuote } from "./useQuote";

/** No job announces less, so this figure says nothing about a small model. */
const MEMORY_MIN_MB = 1024;

function rangeText(bounds: (number | null)[], format: (value: number) => string): string {
  return [...new Set(bounds.filter((bound) => bound !== null).map((bound) => format(bound)))].join(" – ");
}

const cyxRange = (low: number, high: number) => `${rangeText([low, high], formatCyxAmount)} CYX`;

function roughDuration(seconds: number): string {
  const minutes = Math.round(seconds / 60);
  return minutes >= 2 && minutes < 60 ? `${minutes} min` : formatDuration(seconds);
}

function startText(seconds: number | null, isPaused = false): string {
  if (seconds === null) return isPaused ? "after a pause" : "at an unknown time";
  return seconds ? `in ${formatDuration(seconds)}` : "now";
}

export function QuoteDetails({ quote, showsPrices }: { quote: ReadyQuote; showsPrices: boolean }) {
  const { estimate, refusal, notes } = quote;
  const duration = estimate.reason ? "" : rangeText([estimate.duration_low_s, estimate.duration_high_s], roughDuration);
  const memory = quote.memory_mb > MEMORY_MIN_MB ? formatBytes(quote.memory_mb * 1e6) : "under 1 GiB";
  const facts = [
    ...(estimate.reason
      ? []
      : [
          ["Starts", startText(estimate.starts_in_s, estimate.is_paused)],
          ...(showsPrices ? [["Takes about", duration]] : []),
        ]),
    ...(showsPrices && estimate.fees_micro_cyx
      ? [
          ["Work", cyxRange(estimate.price_low_micro_cyx, estimate.price_high_micro_cyx)],
          ["Verification", cyxRange(estimate.fees_low_micro_cyx, estimate.fees_micro_cyx)],
        ]
      : []),
    ["Steps", formatCount(quote.steps)],
    ...(estimate.jobs > 1 ? [["Split into", `${estimate.jobs} jobs, each as below`]] : []),
    ["Memory", `${memory}, ${quote.precision}`],
  ];
  return (
    <>
      {refusal && (
        <Notice tone="warn" title="This run cannot start now">
          <Prose text={problemText(refusal)} /> {quote.is_advising && "Looking for settings that fit…"}
          {!refusal.field && "To wait for a provider, set Wait and Max cost under All settings."}
        </Notice>
      )}
      {!refusal && estimate.reason && (
        <Notice tone="warn" title="The run will wait for a provider">
          {capitalized(estimate.reason)}. Its {showsPrices ? "price" : "worker"} and verification are decided when it
          starts.
        </Notice>
      )}
      {!estimate.reason && !showsPrices && (
        <p className="forms-price">
          About <strong>{duration}</strong>
        </p>
      )}
      {!estimate.reason && showsPrices && (
        <p className="forms-price">
          About{" "}
          <strong>{rangeText([estimate.cost_low_micro_cyx, estimate.cost_high_micro_cyx], formatCyxAmount)}</strong> CYX
        </p>
      )}
      <dl className="forms-facts">
        {facts.map(([label, text]) => (
          <div key={label}>
            <dt>{label}</dt>
            <dd>{text}</dd>
          </div>
        ))}
      </dl>
      {!estimate.reason && (
        <div className="forms-line forms-verdict" data-tone={estimate.not_verified ? "warn" : "good"}>
          {estimate.not_verified ? <ShieldAlert aria-hidden /> : <ShieldCheck aria-hidden />}
          <div>
            <strong>{estimate.not_verified ? "Not verified" : "Verified"}</strong>
            <span className="small">
              {estimate.not_verified
                ? `${capitalized(estimate.not_verified)}, so nobody checks the work.`
                : "Other nodes (jurors) recompute random steps."}
              {!estimate.not_verified && quote.precision === "bf16" && " The check is weaker in bf16 than in float32."}
            </span>
          </div>
        </div>
      )}
      {quote.providers.length > 0 && (
        <ul className="forms-providers" aria-label="Providers" tabIndex={0}>
          {quote.providers.map((provider) => (
            <ProviderLine key={provider.id} provider={provider} showsPrices={showsPrices} />
          ))}
        </ul>
      )}
      {notes.length > 0 && (
        <Disclosure summary={formatCount(notes.length, "note")}>
          <ul className="forms-notes small">
            {notes.map((note) => (
              <li key={note}>{capitalized(note)}</li>
            ))}
          </ul>
        </Disclosure>
      )}
    </>
  );
}

function prospectText(provider: Provider, showsPrices: boolean): string {
  if (provider.obstacle) return capitalized(provider.obstacle);
  if (!provider.is_online) return "Fits, but does not answer";
  const duration = rangeText(provider.duration_s ?? [], roughDuration);
  const cost = showsPrices ? ` · ${formatCyx(provider.cost_micro_cyx)}` : "";
  return `Fits · starts ${startText(provider.starts_in_s)} · ${duration}${cost}`;
}

function ProviderLine({ provider, showsPrices }: { provider: Provider; showsPrices: boolean }) {
  const isAvailable = provider.is_online && !provider.obstacle;
  const name = [...new Set([provider.member, provider.name])].filter(Boolean).join("/") || shortId(provider.id);
  return (
    <li className="forms-line" data-tone={isAvailable ? "good" : "neutral"}>
      {isAvailable ? <CircleCheck aria-hidden /> : <CircleMinus aria-hidden />}
      <div>
        <span>
          <strong title={provider.id}>{name}</strong>{" "}
          <span className="muted small">
            {provider.hardware}, {formatBytes(provider.memory_mb * 1e6)}
          </span>
        </span>
        <span className="muted small">{prospectText(provider, showsPrices)}</span>
      </div>
    </li>
  );
}
