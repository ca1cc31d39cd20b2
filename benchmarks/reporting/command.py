"""The command line and the output of a benchmark that consists of parts and has targets."""

from __future__ import annotations

import argparse
import json
from collections.abc import Collection, Mapping

from .store import store_result


def option_parser(docstring: str, parts: Collection[str]) -> argparse.ArgumentParser:
    """Return a parser for --json and --only, which defaults to all parts."""
    parser = argparse.ArgumentParser(description=docstring.partition("\n")[0])
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--only", nargs="+", choices=parts, default=list(parts))
    return parser


def parse_options(docstring: str, parts: Collection[str]) -> argparse.Namespace:
    return option_parser(docstring, parts).parse_args()


def report_figures(
    benchmark: str,
    figures: Mapping[str, float],
    lower_limits: Mapping[str, float],
    upper_limits: Mapping[str, float],
    *,
    as_json: bool,
) -> int:
    """Print and store the figures. Return 1 if a target is missed."""
    figures = {name: round(value, 3) for name, value in figures.items()}
    missed = [name for name, bound in upper_limits.items() if figures.get(name, bound) > bound]
    missed += [name for name, bound in lower_limits.items() if figures.get(name, bound) < bound]
    store_result(benchmark, figures)
    if as_json:
        print(json.dumps(figures, indent=1))
    else:
        for name, value in figures.items():
            print(f"{name:28} {value}{'  MISSED' if name in missed else ''}")
    return 1 if missed else 0
