"""Writes the Python API reference from the signatures and docstrings of the public names."""

from __future__ import annotations

import ast
import dataclasses
import inspect
from collections.abc import Callable
from enum import Enum
from itertools import pairwise
from typing import Any

import cyxnode

# Users receive these and never construct them.
RESULTS = {"LocalNetwork", "Run", "Predictions", "RecordedRun"}
# Plain records that users receive. `help()` lists their fields.
RECORDS = (
    "Sweep",
    "SweepRun",
    "Result",
    "Estimate",
    "JobSummary",
    "JobActivity",
    "Blocker",
    "BlockerCause",
    "JobState",
    "Outcome",
    "NetworkQueue",
    "ProviderQueue",
    "QueuedJob",
    "OfferedFolder",
    "Money",
    "ContractMoney",
    "Balance",
    "ChatResponse",
    "Evaluation",
    "Comparison",
    "Score",
    "EvaluatedRow",
    "Stage",
    "Measured",
    "ExportedModel",
    "RunSettings",
    "DataSource",
    "RunEvent",
    "Curve",
    "StageFacts",
    "StartComparison",
    "Verification",
    "PaidUnits",
    "FailedClaim",
    "AcceptedWork",
    "Delay",
    "Study",
    "JobUsage",
    "GpuUsage",
    "FileList",
    "JobFile",
)
# AsyncClient's methods are Client's, and those of the others are for internal use.
WITHOUT_METHODS = {"AsyncClient", "Job", "PredictJob", "Recipe", "ScriptJob"}
# These records get their fields listed, because programs read them most, also from `--json`.
WITH_FIELDS = (
    "Sweep",
    "SweepRun",
    "Result",
    "Estimate",
    "JobSummary",
    "JobActivity",
    "BlockerCause",
    "NetworkQueue",
    "Money",
    "JobUsage",
    "GpuUsage",
    "FileList",
    "JobFile",
)


def parameters_of(function: Callable[..., Any]) -> list[inspect.Parameter]:
    """Return the parameters of a function that users may pass."""
    parameters = inspect.signature(function).parameters.values()
    return [
        parameter
        for parameter in parameters
        if parameter.name not in ("self", "explicit") and not parameter.name.startswith("_")
    ]


def _signature(function: Callable[..., Any]) -> str:
    parameters = [
        parameter.replace(annotation=parameter.empty, default=_default(function, parameter))
        for parameter in parameters_of(function)
    ]
    return str(inspect.Signature(parameters))


class _Call(str):
    """A default that is printed without quotes."""

    __repr__ = str.__str__


def _default(function: Any, parameter: inspect.Parameter) -> object:
    """Return the default to print for a parameter. A dataclass field's factory is printed as a call."""
    field = getattr(function, "__dataclass_fields__", {}).get(parameter.name)
    if field is not None and field.default_factory is not dataclasses.MISSING:
        return _Call(f"{field.default_factory.__name__}()")
    return parameter.default


def _summary(definition: object) -> str:
    return " ".join((inspect.getdoc(definition) or "").partition("\n\n")[0].split())


def _attribute_docstrings(cls: type) -> dict[str, str]:
    """Return the docstring of each public attribute that has one. Python keeps these only in the source."""
    docstrings = {}
    for scope in ast.walk(ast.parse(inspect.getsource(cls))):
        if not isinstance(scope, ast.ClassDef | ast.FunctionDef):
            continue
        for statements in pairwise(scope.body):
            match statements:
                case (ast.Assign(targets=[target]) | ast.AnnAssign(target=target), ast.Expr(ast.Constant(str(text)))):
                    docstrings[ast.unparse(target).removeprefix("self.")] = " ".join(text.split())
    return {name: text for name, text in docstrings.items() if not name.startswith("_")}


def job_states() -> str:
    """Return the Markdown table of a job's states."""
    meanings = _attribute_docstrings(cyxnode.JobState)
    rows = [f"| {state} | {meanings[state.name]} |" for state in cyxnode.JobState]
    return "\n".join(["| State | Meaning |", "|---|---|", *rows])


def _members(cls: type) -> list[str]:
    """Return a list item for each member. Only attributes are described, because `help()` cannot do that."""
    lines = [f"- `{name}`: {text}" for name, text in _attribute_docstrings(cls).items()]
    calls = [
        f"`{name}{'' if isinstance(member, property) else _signature(member)}`"
        for name, member in inspect.getmembers(cls)
        if not name.startswith("_") and (inspect.isfunction(member) or isinstance(member, property))
    ]
    return lines + [f"- {call}" for call in calls]


def _record(name: str) -> str:
    cls = getattr(cyxnode, name)
    if issubclass(cls, Enum):
        return f"- `{name}`, an enum of strings: " + ", ".join(f"`{member}`" for member in cls)
    members = [member for member, value in vars(cls).items() if isinstance(value, property) and member != "view"]
    fields = inspect.signature(cls).parameters
    return f"- `{name}`: " + ", ".join(f"`{attribute}`" for attribute in (*fields, *members))


def api_reference() -> str:
    """Return the reference as Markdown: each public name with its arguments, its summary and its members."""
    parts = []
    errors = []
    for name in sorted(set(cyxnode.__all__) - set(RECORDS), key=str.lower):
        definition = getattr(cyxnode, name)
        if inspect.isclass(definition) and issubclass(definition, Exception):
            errors.append(f"- `{name}({definition.__base__.__name__})`: {_summary(definition)}")  # type: ignore[union-attr]
            continue
        parts += [
            f"### {name}",
            "" if name in (*RESULTS, "AsyncClient") else f"`{name}{_signature(definition)}`",
            _summary(definition),
        ]
        if inspect.isclass(definition) and name not in WITHOUT_METHODS:
            parts.append("\n".join(_members(definition)))
    other_records = ", ".join(f"`{name}`" for name in RECORDS if name not in WITH_FIELDS)
    records = [*map(_record, WITH_FIELDS), f"- `help()` lists the fields of the others: {other_records}"]
    parts += ["### Returned types", "\n".join(records), "### Errors and warnings", "\n".join(errors)]
    return "\n\n".join(filter(None, parts))
