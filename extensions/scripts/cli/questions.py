"""Asks a yes-or-no question at a terminal while the network's tasks go on."""

from __future__ import annotations

import os
import sys
from functools import partial

import click
import trio

ANSWER_MAX_BYTES = 1_024


def is_at_terminal() -> bool:
    return all(stream is not None and stream.isatty() for stream in (sys.stdin, sys.stderr))


async def confirm(question: str) -> bool:
    click.echo(f"{question} [y/N]: ", nl=False, err=True)
    # An abandoned thread that reads through `sys.stdin` would hold its lock, and abort Python's exit.
    read = partial(os.read, sys.stdin.fileno(), ANSWER_MAX_BYTES)
    answer = await trio.to_thread.run_sync(read, abandon_on_cancel=True)  # type: ignore[call-arg]
    return answer.strip().lower() in (b"y", b"yes")
