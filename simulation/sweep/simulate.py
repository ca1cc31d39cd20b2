"""The Python API of the simulator."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from numbers import Integral
from pathlib import Path
from typing import Any

from ...protocol.errors import LocalError
from ..plan import Plan
from .design import design_study
from .options import CONCURRENCY_MAX, SEED_MAX, SEEDS_MAX, find_option, parse_option
from .study import Study, run_study


def simulate(
    *,
    vary: Mapping[str, Iterable[object]] | None = None,
    seeds: int = 5,
    first_seed: int = 0,
    max_concurrency: int = 0,
    table: str | os.PathLike[str] | None = None,
    html: str | os.PathLike[str] | None = None,
    **options: object,
) -> Study:
    """Run a study on simulated networks, as `cyxnode sim sweep` does, and return its rows for `pandas.DataFrame`.

    `options` are those of `cyxnode sim run`, such as `peers=6` or `rule_share="50%"`. `vary` maps one or two more to
    their values. A bad argument raises LocalError before any run. A violated invariant raises nothing, and is listed
    in `Study.violations`.
    """
    varied = _varied_values({} if vary is None else vary)
    varied_options = [find_option(name) for name, _ in varied]
    fields: dict[str, Any] = {}
    for name, value in options.items():
        option = find_option(name)
        if option in varied_options:
            raise LocalError("it is both set and varied", field=name, fix="give it only in vary")
        fields[str(option.name)] = parse_option(option, value)
    base = Plan(seed=_integer("first_seed", first_seed, 0, SEED_MAX), **fields)
    design = design_study(base, varied, _integer("seeds", seeds, 1, SEEDS_MAX))
    width = _integer("max_concurrency", max_concurrency, 0, CONCURRENCY_MAX)
    return run_study(design, _path("table", table), _path("html", html), width)


def _varied_values(vary: object) -> list[tuple[str, list[object]]]:
    if not isinstance(vary, Mapping) or not all(
        isinstance(values, Iterable) and not isinstance(values, str | bytes) for values in vary.values()
    ):
        raise LocalError("it must map options to lists of values", field="vary", fix="write {'peers': [6, 12]}")
    return [(name, list(values)) for name, values in vary.items()]


def _integer(name: str, value: object, lowest: int, highest: int) -> int:
    if isinstance(value, bool) or not isinstance(value, Integral) or not lowest <= int(value) <= highest:
        raise LocalError(f"{value!r} is not valid", field=name, fix=f"give an integer from {lowest} to {highest:,}")
    return int(value)


def _path(name: str, value: object) -> Path | None:
    if value is None:
        return None
    if not isinstance(value, str | os.PathLike):
        raise LocalError(f"{value!r} is not a path", field=name, fix="give the name of a file")
    return Path(value)
