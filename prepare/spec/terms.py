"""Makes a setting of each term of a job. The terms are declared in the scheduler, which enforces them."""

from __future__ import annotations

from datetime import timedelta
from functools import partial
from typing import Any

from ...common.options import Heading
from ...protocol.units import amount_text
from ...scheduler.buyer.terms import TERMS, Term
from .setting import Setting
from .value_types import Choice, Integer, Names, Switch, ValueType, number_or_text

_AMOUNTS = ("budget", "max_cost", "value_of_time")
_GROUPS = (  # Any other term is listed under Job.
    dict.fromkeys((*_AMOUNTS, "instalment"), Heading.PRICE)
    | dict.fromkeys(("memory_mb", "region", "required_device", "node", "nodes", "rounds"), Heading.HARDWARE)
    | {"patience": Heading.TRAINING, "run_name": Heading.OUTPUT, "report_to": Heading.OUTPUT}
)


class TermValue(ValueType):
    """The value of a term as users write it. The term's own parser checks it."""

    def __init__(self, term: Term) -> None:
        self._term = term
        self.flag_type = str if term.metavar == "DURATION" else term.kind
        self.repeats = term.repeats
        if (similar := _similar_type(term)) is not None:
            self.description = similar.description
            self.schema = similar.schema
            if term.metavar == "DURATION":
                self.description += ", or a duration such as 5m"
                self.schema = {"anyOf": [similar.schema, {"type": "string"}]}
        elif term.name in _AMOUNTS:
            self.description = "an amount of CYX"
            self.schema = {"anyOf": [{"type": "string"}, {"type": "number", "minimum": 0}]}
        else:
            self.description = f"a {(term.metavar or 'text').lower()}"
            self.schema = {"type": "string"}

    def canonical(self, value: Any) -> Any:
        parsed = self._term.parse(self._term.name, value)
        if self._term.kind is int:
            return parsed
        if isinstance(value, timedelta):
            return f"{parsed}s"
        if self.repeats:
            return Names("").canonical(value)
        if isinstance(parsed, str):
            return parsed
        return amount_text(value) if self._term.name in _AMOUNTS else value

    def from_text(self, text: str) -> Any:
        return number_or_text(text) if self._term.kind is int else text


def _similar_type(term: Term) -> ValueType | None:
    choices = term.kind if isinstance(term.kind, tuple) else ()
    if term.repeats:
        return Names(f"one or a list of {', '.join(choices) or 'names or ids'}", *choices)
    if term.kind is int:
        assert isinstance(term.parse, partial)  # Its arguments are the bounds.
        return Integer(*term.parse.args)
    if term.kind is bool:
        return Switch()
    return Choice(*choices) if choices else None


TERM_SETTINGS = {
    name: Setting(
        TermValue(term),
        term.help,
        group=_GROUPS.get(name, Heading.JOB),
        aliases=(term.former,) if term.former else (),
        metavar=term.metavar,
        is_local=name == "report_to",
    )
    for name, term in TERMS.items()
    if name == term.name
}
