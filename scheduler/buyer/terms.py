"""The terms of a job, each declared once. Keywords, job files, flags and gateway fields are read through `TERMS`."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, fields, replace
from datetime import timedelta
from functools import partial
from typing import Any, Literal, TypedDict

from ...protocol.contract.draw import JURORS_MAX, JURORS_MIN
from ...protocol.errors import LocalError
from ...protocol.limits.trade import INSTALMENT_S
from ...protocol.units import MicroCyx, parse_cyx, parse_max_cost
from .auction.sellers import ANYBODY, Sellers

NODES_MAX = 64
EPOCHS_MAX = 10_000
REPORTERS = ("tensorboard", "wandb")
_DURATION = re.compile(r"([0-9]{1,9}(?:\.[0-9]{1,9})?) ?(s|m|min|h)")
_UNIT_S = {"s": 1, "m": 60, "min": 60, "h": 3_600}


def _amount(name: str, given: Any) -> MicroCyx:
    """5, "5" or "5 CYX"."""
    return parse_cyx(str(given or "0").removesuffix("CYX").strip(), field=name)


def _whole(low: int, high: int, name: str, given: Any) -> int:
    if type(given) is not int or not low <= given <= high:
        raise LocalError(f"{given!r:.60} is not allowed", field=name, fix=f"a whole number from {low} to {high}")
    return given


def _instalment(name: str, given: Any) -> int:
    """Seconds. A bare number is refused, since it could mean seconds, minutes or steps."""
    fix = f"give a duration with its unit, from 1s to {INSTALMENT_S // 60}m, such as 90s or 10m"
    if isinstance(given, timedelta):
        seconds = given.total_seconds()
    elif isinstance(given, str) and (found := _DURATION.fullmatch(given.strip())):
        seconds = float(found[1]) * _UNIT_S[found[2]]
    else:
        raise LocalError(f"{given!r:.60} is not a duration", field=name, fix=fix)
    if not 1 <= seconds <= INSTALMENT_S:
        raise LocalError(f"{given} is too {'short' if seconds < 1 else 'long'}", field=name, fix=fix)
    return round(seconds)


def _region(name: str, given: Any) -> str:
    if not isinstance(given, str) or len(given) > 64:
        raise LocalError(f"{given!r:.80} is not allowed", field=name, fix="a short text, as nodes announce it")
    return given


def _device(name: str, given: Any) -> str:
    if given not in ("", "cpu", "cuda"):
        raise LocalError(f"{given!r:.60} is not allowed", field=name, fix="cpu or cuda, or none for any")
    return str(given)


def _label(name: str, given: Any) -> str:
    if given and not isinstance(given, str):
        raise LocalError(f"is a {type(given).__name__}", field=name, fix="give a short text")
    return given or ""


def _reporters(name: str, given: Any) -> tuple[str, ...]:
    """One or several, as in transformers' TrainingArguments."""
    names = tuple(given) if isinstance(given, list | tuple) else (given,)
    for one in names:
        if one not in (*REPORTERS, "all", "none") or (one == "none" and len(names) > 1):
            fix = f"give {' or '.join(REPORTERS)} or a list of them, or all, or none alone"
            raise LocalError(f"{one!r:.60} is not supported", field=name, fix=fix)
    return names


@dataclass(frozen=True, slots=True)
class Term:
    """How users give one field of `JobTerms`."""

    name: str
    parse: Callable[[str, Any], Any]  # takes the name and the value; raises LocalError
    help: str
    kind: type | tuple[str, ...] = str  # of its flag's value, or its choices
    metavar: str | None = None
    repeats: bool = False  # its flag may be given several times
    former: str = ""  # an earlier name that still works


def _term(default: Any, *declaration: Any, **more: Any) -> Any:
    return field(default=default, metadata={"term": Term(*declaration, **more)})


@dataclass(frozen=True, slots=True, kw_only=True)
class JobTerms:
    """What the buyer decides about a job, beside its work. They never change once it is submitted: see `Quote`."""

    budget: MicroCyx = _term(  # noqa: RUF009 - a field
        0, "budget", _amount, "Maximum total price of the job's contracts, in CYX (default: from live prices)."
    )
    max_cost: int = _term(
        0,
        "max_cost",
        lambda _, given: parse_max_cost(given),
        "Maximum total cost of the job in CYX, including juror fees.",
    )
    instalment_s: int = _term(
        INSTALMENT_S,
        "instalment",
        _instalment,
        "Work between two payments and checkpoints, such as 90s or 10m (default: 30m, the longest). Each instalment "
        "costs the jurors' fees.",
        metavar="DURATION",
    )
    worth_micro_per_s: int = _term(
        0,
        "value_of_time",
        _amount,
        "What finishing one second sooner is worth, in CYX. Without it the cheapest node wins, however slow.",
        former="second_is_worth",
    )
    min_memory_mb: int = _term(
        0, "memory_mb", partial(_whole, 0, 2**31 - 1), "Minimum free memory of the worker, in MB.", int
    )
    region: str = _term("", "region", _region, "Accept bids only from nodes in this region.")
    device: Literal["", "cpu", "cuda"] = _term(
        "", "required_device", _device, "Accept bids only from nodes with this device.", ("cpu", "cuda")
    )
    min_jurors: int = _term(
        0,
        "min_jurors",
        partial(_whole, 0, JURORS_MAX),
        "Refuse the job unless this many jurors can verify it. Without it, a new private network sells it unverified "
        "when no jury is online.",
        int,
        metavar="N",
    )
    patience: int | None = _term(
        None,
        "patience",
        partial(_whole, 1, EPOCHS_MAX),
        "Stop early after this many epochs without a better validation loss.",
        int,
    )
    name: str = _term("", "run_name", _label, "The job's name in the dashboard and in `status`. No node sees it.")
    nodes: int | None = _term(
        None, "nodes", partial(_whole, 1, NODES_MAX), "Number of nodes that train concurrently, by DiLoCo.", int
    )
    rounds: int | None = _term(
        None, "rounds", partial(_whole, 1, EPOCHS_MAX), "How often their weights are combined (default: epochs).", int
    )
    report_to: tuple[str, ...] | None = _term(
        None,
        "report_to",
        _reporters,
        "Write the training curves to TensorBoard or Weights & Biases; repeatable.",
        (*REPORTERS, "all", "none"),
        repeats=True,
    )
    replace_after_s: int = 0  # of a worker's silence, after which another may be bought; 0: by the job's length
    min_jury: int = JURORS_MIN  # as signed for the next contract: see `jury.py`. 0: it is paid unverified
    sellers: Sellers = ANYBODY
    quorum: int = 0  # as signed for the next contract: see `Terms.quorum`

    def updated(self, given: Mapping[str, Any]) -> JobTerms:
        """With the terms among `given`, as users write them; None means not given. Raises LocalError."""
        changes = {}
        for attribute, term in _DECLARED.items():
            names = [name for name in (term.name, term.former) if given.get(name) is not None]
            if len(names) > 1:
                raise LocalError(f"conflicts with {term.name}", field=term.former, fix=f"give only {term.name}")
            if names:
                changes[attribute] = term.parse(names[0], given[names[0]])
        return replace(self, **changes)


_DECLARED: dict[str, Term] = {one.name: one.metadata["term"] for one in fields(JobTerms) if one.metadata}
TERMS = {name: term for term in _DECLARED.values() for name in (term.name, term.former) if name}
"""By every name that users may give."""


def terms_of(given: Mapping[str, Any]) -> JobTerms:
    """The default terms, `updated`."""
    return JobTerms().updated(given)


class TermKeywords(TypedDict, total=False):
    """For type checkers and editors: the terms that trainings and predictions take as further keywords."""

    max_cost: str | float
    instalment: str | timedelta
    value_of_time: str | float
    second_is_worth: str | float
    memory_mb: int
    min_jurors: int
    region: str
    required_device: Literal["cpu", "cuda"]
