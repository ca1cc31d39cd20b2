"""The terms of a job as fields of a request. They follow from `JobTerms`, so a new term needs no change here."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any, Literal, TypeVar, cast

import msgspec

from ..scheduler.buyer.terms import TERMS, Term, terms_of

Fields = TypeVar("Fields", bound=msgspec.Struct)
# these need the buyer's process to average weights or log metrics
_CLIENT_ONLY_TERMS = ("nodes", "rounds", "report_to")


def with_terms(kind: type[Fields], without: Collection[str] = ()) -> type[Fields]:
    """Return a subclass of `kind` with a field for each job term that it lacks, except those in `without`."""
    skipped = {*without, *_CLIENT_ONLY_TERMS, *kind.__struct_fields__}
    fields = [(term.name, _type_of(term), None) for name, term in TERMS.items() if name == term.name not in skipped]
    namespace = {"__doc__": kind.__doc__}
    extended = msgspec.defstruct(
        kind.__name__, fields, bases=(kind,), module=kind.__module__, namespace=namespace, kw_only=True
    )
    return cast(type[Fields], extended)


def terms_given(body: msgspec.Struct) -> dict[str, Any]:
    """Return the terms that a request sets, for `JobTerms.updated`. Raises LocalError for an invalid value."""
    values = {
        name: value for name, value in msgspec.structs.asdict(body).items() if name in TERMS and value is not None
    }
    terms_of(values)
    return values


def _type_of(term: Term) -> Any:
    if isinstance(term.kind, tuple):
        return Literal[term.kind] | None
    if term.repeats:
        return str | list[str] | None
    if term.kind is int and term.metavar == "DURATION":
        return int | str | None
    return (str | float if term.kind is str else term.kind) | None  # an amount may be a number
