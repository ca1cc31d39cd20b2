"""The design of a study: every combination of the varied options' values, each with the same seeds."""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

from ...common.options import DeclaredOption, key_of
from ...protocol.errors import LocalError
from ..plan import PEERS_MIN, Plan
from .options import SEEDS_MAX, Share, check_plans, find_option, parse_option

VARIED_OPTIONS_MAX = 2  # One for the horizontal axis of the plots, and one for their curves.
RUNS_MAX = SEEDS_MAX


@dataclass(frozen=True, slots=True)
class Setting:
    """One combination of the varied options: its plan for the first seed, its columns in a row, and their labels."""

    plan: Plan
    columns: dict[str, Any]
    labels: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Design:
    """The settings of a study, each of which runs with `seeds` consecutive seeds."""

    settings: tuple[Setting, ...]
    seeds: int

    @property
    def runs(self) -> int:
        return len(self.settings) * self.seeds

    def plans(self) -> Iterator[Plan]:
        """Yield all settings for one seed before the next seed, so that an interrupted study covers them evenly."""
        for offset in range(self.seeds):
            for setting in self.settings:
                yield replace(setting.plan, seed=setting.plan.seed + offset)


def design_study(base: Plan, vary: Sequence[tuple[str, Sequence[object]]], seeds: int) -> Design:
    """Parse the varied options' names and values, and check every combination. Raises LocalError."""
    if len(vary) > VARIED_OPTIONS_MAX:
        raise LocalError(f"{len(vary)} options are varied", field="vary", fix=f"vary at most {VARIED_OPTIONS_MAX}")
    axes: dict[DeclaredOption, list[Any]] = {}
    for name, values in vary:
        option = find_option(name)
        if option in axes:
            raise LocalError("it is varied twice", field=name, fix="list all its values together")
        axes[option] = [parse_option(option, value) for value in values]
        if not values or len(set(axes[option])) < len(values):
            raise LocalError("its values are missing or repeated", field=name, fix="list each value once")
    if (runs := seeds * math.prod(map(len, axes.values()))) > RUNS_MAX:
        raise LocalError(f"{runs:,} runs are more than {RUNS_MAX:,}", field="seeds", fix="use fewer seeds or values")
    settings = tuple(
        _setting(base, dict(zip(axes, values, strict=True))) for values in itertools.product(*axes.values())
    )
    for plan in (setting.plan for setting in settings):
        if plan.peers < PEERS_MIN and not plan.private:
            fix = f"use at least {PEERS_MIN}, or add --private"
            raise LocalError(f"{plan.peers} nodes are too few for a worker and its jury", field="peers", fix=fix)
    check_plans(setting.plan for setting in settings)
    return Design(settings, seeds)


def _setting(base: Plan, values: dict[DeclaredOption, Any]) -> Setting:
    columns = {}
    labels = []
    for option, value in values.items():
        cell = " ".join(value) if option.multiple else value
        columns[key_of(option.opts[0])] = cell
        labels.append(f"{cell * 100:g}%" if isinstance(option.type, Share) and cell is not None else str(cell))
    plan = replace(base, **{str(option.name): value for option, value in values.items()})
    return Setting(plan, columns, tuple(labels))
