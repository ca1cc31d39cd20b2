"""Finds the limits among the global variables of a job file or a Trainer's script.

A limit decides what a job may cost, how long it waits and who gets its data. It counts whenever its value has the
limit's type, whatever else the file does with it.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from datetime import timedelta
from numbers import Number
from typing import Any

from ...protocol.errors import LocalError
from ...scheduler.buyer.terms import LIMITS, TERMS
from ..spec.aliases import is_same
from .file_source import COMPUTED_IN_LOOP, UNKNOWN, FileSource


def limits_in(variables: Mapping[str, Any], source: FileSource, flags: Collection[str]) -> dict[str, Any]:
    """Return the limits that a file sets and that none of the `flags` replaces. Raises LocalError."""
    limits: dict[str, Any] = {}
    for name in sorted({*variables, *source.bindings}):
        if name.lower() not in LIMITS or any(TERMS[flag] is TERMS[name.lower()] for flag in flags):
            continue
        term = TERMS[name.lower()]
        field = f"{source.path}: {name}"
        value = variables.get(name)
        if name in source.loop_names:
            values = (value if bound is COMPUTED_IN_LOOP else bound for bound in source.bindings.get(name, ()))
            if any(bound is UNKNOWN or has_type(term.name, bound) for bound in values):
                raise LocalError("is a limit, and also a loop's variable", field=field, fix="rename one of the two")
        elif name not in variables:
            if name in source.assigned_names and any(has_type(term.name, bound) for bound in source.bindings[name]):
                fix = "set it before trainer.train(), and do not delete it"
                raise LocalError("is not defined when the job is read", field=field, fix=fix)
        elif has_type(term.name, value):
            if not is_same(limits.setdefault(term.name, value), value):
                raise LocalError(f"sets {term.name} a second time", field=field, fix="rename one of the two")
        elif value is not None and name in source.bindings.keys() - source.read_names and not callable(value):
            term.parse(field, value)  # Its error says what the limit takes.
            raise LocalError(f"{value!r:.60} is not allowed", field=field, fix=f"rename it to _{name}")
    return limits


def has_type(limit: str, value: Any) -> bool:
    """Return whether a value has a limit's type. It may still be invalid, which the limit's parser reports."""
    if limit == "node" and isinstance(value, list | tuple | set | frozenset):
        return all(isinstance(item, str) for item in value)
    if limit == "no_jury" or isinstance(value, bool):
        return limit == "no_jury" and isinstance(value, bool)
    if limit in ("wait", "instalment"):
        return isinstance(value, str | timedelta)
    return isinstance(value, str if limit in ("node", "region", "required_device") else str | Number)
