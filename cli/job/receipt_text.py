"""Summarises a receipt of any version for `cyxnode receipt show`, in the words of a job's summary."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from ...common.text import elapsed_text, plain, size_text
from ...protocol.errors import CyxError
from ...protocol.evidence.bill import receipt_bill
from ...protocol.evidence.receipt import is_version_1, open_receipt, verify_receipt
from ...protocol.evidence.verdict import assess, named_failures
from ...protocol.evidence.verification import FailedClaim
from ...protocol.job_kinds import traits, unit_word
from ...protocol.limits.shared import MICRO
from ...protocol.loss_curve import metric_text
from ...protocol.units import format_cyx

Receipt = dict[str, Any]
_RECIPIENTS = {"worker": "worker", "jurors": "jurors", "verifiers": "jurors", "treasury": "treasury"}
_METRICS = {"first_loss_micro": "first loss", "final_loss_micro": "last loss", "final_accuracy_micro": "accuracy"}


def receipt_lines(receipt: Receipt) -> list[str]:
    """Return the summary. A malformed receipt raises TypeError, ValueError, AttributeError or KeyError."""
    try:
        verify_receipt(receipt)
        verification = f"{assess(receipt).verification} (according to the file)"
        kind = "" if is_version_1(receipt) else open_receipt(receipt).award.announce.kind
        bill = str(receipt_bill(receipt) or "")
    except CyxError:
        verification, kind, bill = "this receipt is not valid, and `cyxnode receipt verify` says why", "", ""
    totals = receipt.get("total") or receipt["paid"]
    payments = {label: int(totals[key]) for key, label in _RECIPIENTS.items() if key in totals}
    rows = [
        ("job id", receipt["job"]),
        ("status", _status(receipt, kind)),
        ("result", _result_text(receipt["result"])),
        ("took", elapsed_text(int(receipt["completed_in_ms"]) / 1_000)),
        ("metrics", ", ".join(_metrics(receipt["metrics"]))),
        ("cost", f"{format_cyx(sum(payments.values()))} CYX"),
        ("paid for", bill),
        ("paid to", ", ".join(f"{label} {format_cyx(amount)}" for label, amount in payments.items() if amount)),
        ("buyer", receipt["requester"]),
        *_workers(receipt, kind),
        *(("failed claim", failure_text(failure)) for failure in named_failures(receipt)),
        ("verified by", ", ".join(receipt["verified_by"])),
        ("verification", verification),
    ]
    return [plain(f"{label:13} {text}") for label, text in rows if text]


def failure_text(failure: FailedClaim) -> str:
    return f"number {failure.number} of contract {failure.job_id}, by worker {failure.worker}"


def _status(receipt: Receipt, kind: str) -> str:
    reason = f": {receipt['reason']}" if receipt["reason"] else ""
    if not receipt["result"]:
        return f"ended without a result{reason}"
    units = (receipt.get("total") or receipt).get("units")
    if units is None:  # Release 0.1.0 paid only for whole jobs.
        return f"completed{reason}"
    is_total_a_limit = bool(kind) and traits(kind).may_end_early
    count = f"{units['paid']:,} of {'at most ' * is_total_a_limit}{units['all']:,} {_unit_name(kind)}"
    is_complete = not reason and (is_total_a_limit or units["paid"] == units["all"])
    return f"completed, with {count}" if is_complete else f"ended early, after {count}{reason}"


def _unit_name(kind: str) -> str:
    return unit_word(kind) if kind else "units"


def _result_text(result: dict[str, Any]) -> str:
    if "answer" in result:
        tokens = f"{result['prompt_tokens']:,} input and {result['generated_tokens']:,} output tokens"
        return f"response {result['answer']} of a conversation, with {tokens}"
    return f"{result['uri']} ({size_text(result['bytes'])})" if result else ""


def _metrics(metrics: dict[str, Any]) -> Iterator[str]:
    """Yield the figures that the worker has reported."""
    values = {label: metrics[key] for key, label in _METRICS.items() if metrics.get(key) is not None}
    values |= {f"final {name}": value for name, value in (metrics.get("final_metrics_micro") or {}).items()}
    return (f"{name} {metric_text(value / MICRO)}" for name, value in values.items())


def _workers(receipt: Receipt, kind: str) -> list[tuple[str, str]]:
    stages = receipt.get("stages", ())
    if len(stages) < 2:
        return [("worker", receipt["worker"])]
    return [("worker", f"{stage['worker']}, for {stage['units']['paid']:,} {_unit_name(kind)}") for stage in stages]
