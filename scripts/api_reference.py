"""Writes the Python API reference from the signatures and docstrings of the public names."""

from __future__ import annotations

import dataclasses
import inspect
from collections.abc import Callable
from typing import Any

import cyxnode

# Users receive these and never construct them.
RESULTS = {"LocalNetwork", "Run", "Predictions"}
# Plain records that users receive: each gets one line, with its fields.
RECORDS = (
    "Result",
    "Estimate",
    "JobSummary",
    "Money",
    "ContractMoney",
    "Balance",
    "Stage",
    "Measured",
    "ExportedModel",
)
# AsyncClient's methods are Client's, and those of the others are for internal use.
WITHOUT_METHODS = {"AsyncClient", "Job", "PredictJob", "Recipe"}


def parameters_of(function: Callable[..., Any]) -> list[inspect.Parameter]:
    """Those that users may give."""
    found = inspect.signature(function).parameters.values()
    return [one for one in found if one.name not in ("self", "explicit") and not one.name.startswith("_")]


def _signature(function: Callable[..., Any]) -> str:
    shown = [one.replace(annotation=one.empty, default=_default(function, one)) for one in parameters_of(function)]
    return str(inspect.Signature(shown))


class _Call(str):
    """A default that is printed without quotes."""

    __repr__ = str.__str__


def _default(function: Any, parameter: inspect.Parameter) -> object:
    """A default that is marked as one, by a subclass of its type, prints as its plain value."""
    field = getattr(function, "__dataclass_fields__", {}).get(parameter.name)
    if field is not None and field.default_factory is not dataclasses.MISSING:
        return _Call(f"{field.default_factory.__name__}()")
    return parameter.default


def _summary(thing: object) -> str:
    return " ".join((inspect.getdoc(thing) or "").partition("\n\n")[0].split())


def _members(kind: type) -> list[str]:
    lines = []
    for name, member in inspect.getmembers(kind):
        if not name.startswith("_") and (inspect.isfunction(member) or isinstance(member, property)):
            call = "" if isinstance(member, property) else _signature(member)
            lines.append(f"- `{name}{call}`: {_summary(member)}")
    return lines


def _record(name: str) -> str:
    kind = getattr(cyxnode, name)
    members = [member for member, value in vars(kind).items() if isinstance(value, property)]
    return f"- `{name}`: {', '.join(f'`{one}`' for one in (*(f.name for f in dataclasses.fields(kind)), *members))}"


def api_reference() -> str:
    """Each public name with its arguments, its summary and its methods."""
    parts = []
    errors = []
    for name in sorted(set(cyxnode.__all__) - set(RECORDS), key=str.lower):
        thing = getattr(cyxnode, name)
        if inspect.isclass(thing) and issubclass(thing, Exception):
            errors.append(f"- `{name}({thing.__base__.__name__})`: {_summary(thing)}")  # type: ignore[union-attr]
            continue
        parts += [
            f"### {name}",
            "" if name in (*RESULTS, "AsyncClient") else f"`{name}{_signature(thing)}`",
            _summary(thing),
        ]
        if inspect.isclass(thing) and name not in WITHOUT_METHODS:
            parts.append("\n".join(_members(thing)))
    parts += ["### Returned types", "\n".join(map(_record, RECORDS)), "### Errors and warnings", "\n".join(errors)]
    return "\n\n".join(filter(None, parts))
