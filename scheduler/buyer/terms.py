"""The terms of a job, each declared once. Keywords, job files, flags and gateway fields are read through `TERMS`."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from datetime import timedelta
from functools import partial
from typing import Any, Literal, TypedDict

from ...common.text import bounded_duration, duration_seconds
from ...protocol.contract.draw import JURORS_MAX, JURORS_MIN
from ...protocol.errors import LocalError
from ...protocol.limits.job import NODE_NAME_MAX_CHARS, WAIT_MAX_S
from ...protocol.limits.trade import INSTALMENT_S
from ...protocol.units import MicroCyx, NodeId, amount_text, parse_cyx, parse_id, parse_max_cost
from .auction.sellers import ANYBODY, Sellers

NODES_MAX = 64
EPOCHS_MAX = 10_000
REPLACE_AFTER_MIN_S = 30  # a worker reports every 10 s, and is dialled after 15
REPORTERS = ("tensorboard", "wandb")


def _parse_amount(name: str, value: Any) -> MicroCyx:
    """Parse an amount of CYX, given as 5, "5" or "5 CYX"."""
    return parse_cyx(amount_text(value).removesuffix("CYX").strip(), field=name)


def _parse_int(low: int, high: int, name: str, value: Any) -> int:
    if type(value) is not int or not low <= value <= high:
        raise LocalError(f"{value!r:.60} is not allowed", field=name, fix=f"a whole number from {low} to {high}")
    return value


def _parse_switch(name: str, value: Any) -> bool:
    if not isinstance(value, bool):
        raise LocalError(f"{value!r:.60} is not allowed", field=name, fix="true or false")
    return value


def parse_duration(max_s: int, examples: str, name: str, value: Any) -> int:
    """Parse a duration into seconds. A bare number is refused, since it could mean seconds, minutes or steps."""
    fix = f"give a duration with its unit, from 1s to {examples}"
    if (seconds := duration_seconds(value)) is None:
        raise LocalError(f"{value!r:.60} is not a duration", field=name, fix=fix)
    if not 1 <= seconds <= max_s:
        raise LocalError(f"{value} is too {'short' if seconds < 1 else 'long'}", field=name, fix=fix)
    return round(seconds)


def _parse_seconds(low: int, high: int, name: str, value: Any) -> int:
    return round(bounded_duration(value, low, high, field=name))


def _parse_region(name: str, value: Any) -> str:
    if not isinstance(value, str) or len(value) > 64:
        raise LocalError(f"{value!r:.80} is not allowed", field=name, fix="a short text, as nodes announce it")
    return value


def _parse_device(name: str, value: Any) -> str:
    if value not in ("", "cpu", "cuda"):
        raise LocalError(f"{value!r:.60} is not allowed", field=name, fix="cpu or cuda, or none for any")
    return str(value)


def _parse_label(name: str, value: Any) -> str:
    if value and not isinstance(value, str):
        raise LocalError(f"is a {type(value).__name__}", field=name, fix="give a short text")
    return value or ""


def _parse_nodes(name: str, value: Any) -> Sellers:
    """Parse one node's name or id, or a list of them. An empty list is refused, since it would admit every node."""
    texts = tuple(value) if isinstance(value, list | tuple | set | frozenset) else (value,)
    if not 1 <= len(texts) <= NODES_MAX or not all(map(_is_node_name, texts)):
        fix = f"a member's name, a node's name or id, or a list of 1 to {NODES_MAX}"
        raise LocalError(f"{value!r:.60} is not allowed", field=name, fix=fix)
    ids = set()
    names = set()
    for text in texts:
        try:
            ids.add(NodeId(parse_id(text, field=name)))
        except LocalError:
            names.add(text)
    return Sellers(only=frozenset(ids), names=tuple(sorted(names)))


def _is_node_name(text: object) -> bool:
    return isinstance(text, str) and bool(text.strip()) and len(text) <= NODE_NAME_MAX_CHARS and text.isprintable()


def _parse_reporters(name: str, value: Any) -> tuple[str, ...]:
    """Parse one reporter name or a list of them, as in transformers' TrainingArguments."""
    names = tuple(value) if isinstance(value, list | tuple) else (value,)
    for reporter in names:
        if reporter not in (*REPORTERS, "all", "none") or (reporter == "none" and len(names) > 1):
            fix = f"give {' or '.join(REPORTERS)} or a list of them, or all, or none alone"
            raise LocalError(f"{reporter!r:.60} is not supported", field=name, fix=fix)
    return names


@dataclass(frozen=True, slots=True)
class Term:
    """The user-facing name, parser and help text of one field of `JobTerms`."""

    name: str
    parse: Callable[[str, Any], Any]  # takes the name and the value; raises LocalError
    help: str
    kind: type | tuple[str, ...] = str  # the type of the flag's value, or its choices
    metavar: str | None = None
    repeats: bool = False  # whether the flag may be given several times
    former: str = ""  # an earlier name that still works


def _term(default: Any, *declaration: Any, **options: Any) -> Any:
    return field(default=default, metadata={"term": Term(*declaration, **options)})


@dataclass(frozen=True, slots=True, kw_only=True)
class JobTerms:
    """The buyer's conditions for a job. They are fixed at submission, whereas the prices in `Quote` change."""

    budget: MicroCyx = _term(  # noqa: RUF009 - a field
        0,
        "budget",
        _parse_amount,
        "Maximum total price of the job's contracts, in CYX. It excludes the jurors' fees, which --max-cost "
        "includes (default: from live prices).",
    )
    max_cost: int = _term(
        0,
        "max_cost",
        lambda _, value: parse_max_cost(value),
        "Maximum total cost of the job in CYX, including juror fees.",
    )
    instalment_s: int = _term(
        INSTALMENT_S,
        "instalment",
        partial(parse_duration, INSTALMENT_S, f"{INSTALMENT_S // 60}m, such as 90s or 10m"),
        "Work between two payments and checkpoints, such as 90s or 10m (default: 30m, the longest). Each instalment "
        "costs the jurors' fees.",
        metavar="DURATION",
    )
    worth_micro_per_s: int = _term(
        0,
        "value_of_time",
        _parse_amount,
        "What finishing one second sooner is worth, in CYX. Without it the cheapest node wins, or in a group the "
        "one that ends first.",
        former="second_is_worth",
    )
    min_memory_mb: int = _term(
        0, "memory_mb", partial(_parse_int, 0, 2**31 - 1), "Minimum free memory of the worker, in MB.", int
    )
    region: str = _term("", "region", _parse_region, "Accept bids only from nodes in this region.")
    device: Literal["", "cpu", "cuda"] = _term(
        "", "required_device", _parse_device, "Accept bids only from nodes with this device.", ("cpu", "cuda")
    )
    min_jurors: int = _term(
        0,
        "min_jurors",
        partial(_parse_int, 0, JURORS_MAX),
        "Buy the job only if at least this many jurors can verify it. Without this option the network's minimum "
        "applies, which on a new private network allows unverified work if the network has no juror for the job.",
        int,
        metavar="N",
    )
    no_jury: bool = _term(
        False,
        "no_jury",
        _parse_switch,
        "Buy the job unverified, so that no juror gets its data. This needs a network without a minimum jury.",
        bool,
    )
    patience: int | None = _term(
        None,
        "patience",
        partial(_parse_int, 1, EPOCHS_MAX),
        "Stop early after this many evaluations without a better validation loss. There is one evaluation per epoch, "
        "unless --eval-steps is given.",
        int,
    )
    name: str = _term(
        "",
        "run_name",
        _parse_label,
        "The job's name in the dashboard and in `status`. No node sees it. "
        "While no other job has the name, commands take it for the job's id.",
    )
    nodes: int | None = _term(
        None, "nodes", partial(_parse_int, 1, NODES_MAX), "Number of nodes that train concurrently, by DiLoCo.", int
    )
    rounds: int | None = _term(
        None,
        "rounds",
        partial(_parse_int, 1, EPOCHS_MAX),
        "How often their weights are combined (default: epochs).",
        int,
    )
    report_to: tuple[str, ...] | None = _term(
        None,
        "report_to",
        _parse_reporters,
        "Write the training curves to TensorBoard or Weights & Biases; repeatable.",
        (*REPORTERS, "all", "none"),
        repeats=True,
    )
    replace_after_s: int = _term(
        0,
        "replace_after",
        partial(_parse_seconds, REPLACE_AFTER_MIN_S, 86_400),
        "Time after which an unresponsive worker is replaced, if another can take the job, such as 5m (default: 3 to "
        "30 minutes, by the job's length). A bare number is in seconds.",
        int,
        metavar="DURATION",
    )
    wait_s: int = _term(
        0,
        "wait",
        partial(parse_duration, WAIT_MAX_S, f"{WAIT_MAX_S // 86_400}d, such as 10m or 12h"),
        "Cancel the job free of charge if it is not running after this time, such as 10m or 12h. It covers the wait "
        "for a provider, the queue and downloads.",
        metavar="DURATION",
    )
    start_by_ms: int = 0  # The Unix time at which `wait_s` ends. It is set when the job is submitted.
    waits_for_provider: bool = False  # Whether a job without `wait_s` waits for a member that is switched off.
    is_in_sweep: bool = False  # Whether it waits in line for busy nodes, also for those that have no queue.
    is_unattended: bool = False  # Whether a command without a terminal and without `wait_s` has submitted the job.
    allows_slow_worker: bool = False  # Whether a worker may be slower than the jurors of the job's pool must be.
    min_jury: int = JURORS_MIN
    """The minimum jury of the job's contracts (see `jury.py`). With 0, claims are paid without verification."""
    sellers: Sellers = _term(  # noqa: RUF009 - a field
        ANYBODY,
        "node",
        _parse_nodes,
        "Buy only from this member, or from the node with this name, id or id prefix; repeatable.",
        metavar="NAME",
        repeats=True,
    )

    def updated(self, options: Mapping[str, Any]) -> JobTerms:
        """Return a copy with the terms in `options`, parsed from the names and formats that users write.

        None values are ignored, and an invalid value raises LocalError.
        """
        changes = {}
        for attribute, term in _DECLARED.items():
            names = [name for name in (term.name, term.former) if options.get(name) is not None]
            if len(names) > 1:
                raise LocalError(f"conflicts with {term.name}", field=term.former, fix=f"give only {term.name}")
            if names:
                changes[attribute] = term.parse(names[0], options[names[0]])
        terms = replace(self, **changes)
        if terms.no_jury and terms.min_jurors:
            raise LocalError("conflicts with min_jurors", field="no_jury", fix="give only one of the two")
        return terms

    def restricted_to(self, allowed: frozenset[NodeId]) -> JobTerms:
        """Return terms that admit only `allowed` nodes, if any are given. Raises LocalError if they name another."""
        return replace(self, sellers=self.sellers.restricted_to(allowed))


_DECLARED: dict[str, Term] = {spec.name: spec.metadata["term"] for spec in fields(JobTerms) if spec.metadata}
TERMS = {name: term for term in _DECLARED.values() for name in (term.name, term.former) if name}
"""The terms by every name that users may give, including former names."""
LIMITS = TERMS.keys() - {"nodes", "rounds", "patience", "run_name", "report_to"}
"""The terms that decide what a job may cost, how long it waits and who gets its data."""


def terms_of(options: Mapping[str, Any]) -> JobTerms:
    """Return the default terms, overridden by those in `options`."""
    return JobTerms().updated(options)


class TermKeywords(TypedDict, total=False):
    """The terms that training and prediction functions accept as keywords, for type checkers and editors."""

    max_cost: str | float
    instalment: str | timedelta
    value_of_time: str | float
    second_is_worth: str | float
    memory_mb: int
    min_jurors: int
    node: str | Sequence[str]
    region: str
    no_jury: bool
    replace_after: int | str | timedelta
    wait: str | timedelta
    required_device: Literal["cpu", "cuda"]
