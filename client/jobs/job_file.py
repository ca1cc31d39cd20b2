"""A job as a Python file: what it calls `model`, `data` and so on is trained.

The file runs on this machine only, like any script of the user's. Nodes get what was captured of it.
"""

from __future__ import annotations

import difflib
import runpy
import sys
import traceback
from collections.abc import Mapping
from dataclasses import dataclass, fields
from pathlib import Path
from types import ModuleType
from typing import Any, Literal

from ...protocol.errors import LocalError
from ...protocol.units import MicroCyx, Precision, parse_cyx, parse_max_cost
from .job import Job
from .order import Recipe

_RECIPE = {field.name for field in fields(Recipe)}
_JOB = {field.name for field in fields(Job)} - {"recipe"}
TERMS = {"budget", "max_cost", "second_is_worth", "memory_mb", "region", "required_device", "patience"}
KNOWN = _JOB | _RECIPE | TERMS
DEVICES = ("", "cpu", "cuda")
_PLAIN = (int, float, str, bool)
_OTHERWISE = {
    "lr": "learning_rate", "num_epochs": "epochs", "n_epochs": "epochs", "max_epochs": "epochs", "bs": "batch_size",
    "criterion": "loss", "loss_fn": "loss", "loss_function": "loss", "val_data": "validation", "opt": "optimizer",
}  # fmt: skip
"""What other programs call the same settings."""
_TEAM = "say it in Python: cyxnode.train(…, nodes=4)"
_ELSEWHERE = {"nodes": _TEAM, "replicas": _TEAM, "device": "leave it out, or call it required_device"}
"""What no job file can say, and what to do about it."""


@dataclass(frozen=True, slots=True)
class Terms:
    """Under which a job is sold. `budget` bounds its prices (0: by the live ones), `max_cost` all of its cost."""

    budget: MicroCyx = MicroCyx(0)  # noqa: RUF009
    second_is_worth: MicroCyx = MicroCyx(0)  # noqa: RUF009
    memory_mb: int = 0  # 0: reckoned
    region: str = ""
    device: Literal["", "cpu", "cuda"] = ""
    patience: int | None = None  # epochs without a better held-out loss after which no more is bought
    max_cost: MicroCyx = MicroCyx(0)  # noqa: RUF009


def read_job(path: Path, precision: Precision | None = None) -> tuple[Job, Terms]:
    """Run the file, and take what it names. Raises LocalError with the line that failed, or the name that is wrong.
    `precision` replaces the file's own."""
    found = _run(path)
    if precision is not None or callable(found.get("precision")):  # a function of that name is a metric
        found["precision"] = precision
    for name in ("model", "data"):
        if name not in found:
            raise LocalError("is not defined", field=name, fix=f"write {name} = … at the top level of {path}")
    _look_for_misspelt(found, path)
    recipe = Recipe(**{name: found[name] for name in _RECIPE & found.keys()})
    job = Job(**{name: found[name] for name in _JOB & found.keys()}, recipe=recipe)
    return job, terms_of({name: found[name] for name in TERMS & found.keys()})


def terms_of(given: Mapping[str, Any]) -> Terms:
    """Amounts as users write them: 5, "5" or "5 CYX"."""
    memory, region = given.get("memory_mb", 0), given.get("region", "")
    if type(memory) is not int or not 0 <= memory < 2**31:
        raise LocalError(f"{memory!r} is not allowed", field="memory_mb", fix="a whole number of megabytes")
    if not isinstance(region, str) or len(region) > 64:
        raise LocalError(f"{region!r} is not allowed", field="region", fix="a short text, as nodes announce it")
    device = given.get("required_device", "")
    if device not in DEVICES:
        raise LocalError(f"{device!r} is not allowed", field="required_device", fix="cpu or cuda, or none for any")
    amounts = amount(given, "budget"), amount(given, "second_is_worth")
    return Terms(*amounts, memory, region, device, given.get("patience"), parse_max_cost(given.get("max_cost")))


def amount(given: Mapping[str, Any], field: str) -> MicroCyx:
    """One amount; 0 where it is not given."""
    text = str(given.get(field) or "0").removesuffix("CYX").strip()
    return parse_cyx(text, field=field)


def _run(path: Path) -> dict[str, Any]:
    if not path.is_file():
        raise LocalError(f"{path} does not exist", field="job", fix="give the path of a Python file")
    folder = str(path.resolve().parent)
    sys.path.insert(0, folder)  # as for any script: it may import its neighbours
    try:
        return runpy.run_path(str(path), run_name="job")
    except LocalError:
        raise
    except (Exception, SystemExit) as error:
        raise LocalError(f"{type(error).__name__}: {error}"[:300], field=_line(path, error), fix="mend it") from error
    finally:
        sys.path.remove(folder)


def _line(path: Path, error: BaseException) -> str:
    """The line of the file at which it failed."""
    if isinstance(error, SyntaxError) and error.filename == str(path):
        return f"{path}:{error.lineno}"
    lines = [frame.lineno for frame in traceback.extract_tb(error.__traceback__) if frame.filename == str(path)]
    return f"{path}:{lines[-1]}" if lines else str(path)


def _look_for_misspelt(found: Mapping[str, Any], path: Path) -> None:
    """A setting that nobody reads would be worse than an error. One that the file has under its right name, too, is
    read there."""
    for name, meant in _OTHERWISE.items():
        if name in found and meant not in found:
            raise LocalError("means nothing here", field=f"{path}: {name}", fix=f"call it {meant}")
    for name, fix in _ELSEWHERE.items():
        if isinstance(found.get(name), _PLAIN):
            raise LocalError("means nothing here", field=f"{path}: {name}", fix=f"{fix}; or _{name} for your own use")
    for name, value in found.items():
        if name in KNOWN or name.startswith("_") or not isinstance(value, _PLAIN) or isinstance(value, ModuleType):
            continue
        near = difflib.get_close_matches(name, KNOWN, n=1, cutoff=0.8)
        if near and name == name.lower():
            raise LocalError(
                "means nothing here", field=f"{path}: {name}", fix=f"{near[0]}, or _{name} for your own use"
            )
