"""Shows the progress of a program's upload on standard error."""

from __future__ import annotations

import sys

import click

LOGGED_STEPS = 4


class UploadProgress:
    """A progress callback that rewrites one line on a terminal, and otherwise prints a line every 25 %."""

    def __init__(self) -> None:
        self._step = -1

    def __call__(self, done: int, total: int) -> None:
        text = f"uploading the program: {done} of {total} chunks"
        step = LOGGED_STEPS * done // total
        if sys.stderr.isatty():
            click.echo(f"\r{text}", err=True, nl=done == total)
        elif step > self._step:
            click.echo(text, err=True)
        self._step = max(self._step, step)
