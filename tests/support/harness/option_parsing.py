"""Builds a settings dataclass from command line arguments."""

from collections.abc import Sequence
from typing import TypeVar

import click

from cyxnode.common.options import options_from

T = TypeVar("T")


def parse_arguments(kind: type[T], arguments: Sequence[str] = ()) -> T:
    """Build the dataclass `kind` from a command line and the environment, without reading a settings file."""
    command = click.command()(options_from(kind)(lambda config: config))
    config: T = command.main(list(arguments), standalone_mode=False)
    return config
