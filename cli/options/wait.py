"""The option --wait DURATION. Up to release 0.4.0 it was a flag without effect, which scripts still pass."""

from __future__ import annotations

import os
import re
from typing import Any

import click

_MEANT_AS_DURATION = re.compile(
    r"-?[0-9]([0-9.: ]|[smhdw]|(sec|second|min|minute|hr|hour|day|week)s?+)*", re.IGNORECASE
)


class WaitOption(click.Option):
    """An option that is ignored if no duration follows it, as in `submit train --wait job.py`."""

    is_also_flag = True

    def add_to_parser(self, parser: Any, ctx: click.Context) -> None:
        """Make the parser skip the former flag."""
        super().add_to_parser(parser, ctx)
        parse_args = parser.parse_args
        parser.parse_args = lambda args: parse_args(_without_former_flag(args))


def _without_former_flag(args: list[str]) -> list[str]:
    kept_args = []
    for arg, next_arg in zip(args, [*args[1:], ""], strict=False):
        if arg != "--wait" or (_MEANT_AS_DURATION.fullmatch(next_arg) and not os.path.exists(next_arg)):
            kept_args.append(arg)
    return kept_args
