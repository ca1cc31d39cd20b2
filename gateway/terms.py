"""The terms of a job as fields of a request. They follow from `JobTerms`, so a new term needs no change here."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any, Literal, TypeVar, cast

import msgspec

from ..scheduler.buyer.terms import TERMS, Term, terms_of

Fields = TypeVar("Fields", bound=msgspec.Struct)
_LED_BY_THE_CALLER = ("nodes", "rounds", "report_to")  # the buyer's own process combines weights and writes curves


def with_terms(kind: type[Fields], without: Collection[str] = ()) -> type[Fields]:
    """`kind` with a field for each term that it lacks, except those that do not apply to it."""
    skipped = {*without, *_LED_BY_THE_CALLER, *kind.__struct_fields__}
    fields = [(term.name, _type_of(term), None) for name, term in TERMS.items() if name == term.name not in skipped]
    namespace = {"__doc__": kind.__doc__}
    extended = msgspec.defstruct(
        kind.__name__, fields, bases=(kind,), module=kind.__module__, namespace=namespace, kw_only=True
    )
    return cast(type[Fields], extended)


def terms_given(asked: msgspec.Struct) -> dict[str, Any]:
    """Those of a request, for `JobTerms.updated`. Raises LocalError for a value that is not allowed."""
    given = {name: one for name, one in msgspec.structs.asdict(asked).items() if name in TERMS and one is not None}
    terms_of(given)
    return given


def _type_of(term: Term) -> Any:
    if isinstance(term.kind, tuple):
        return Literal[term.kind] | None
    return (str | float if term.kind is str else term.kind) | None  # an amount may be a number
