"""Prints a response as it arrives: the answer on standard output, and the reasoning on standard error."""

from __future__ import annotations

from dataclasses import dataclass

import click

from .....common.text import plain, plain_lines
from .....protocol.errors import CyxError


@dataclass(slots=True)
class ResponsePrinter:
    """Prints one response."""

    _is_reasoning: bool = False
    _has_output: bool = False

    def status(self, status: str) -> None:
        """Show what the worker does before the first token."""
        if not self._has_output:
            click.secho(plain(status), dim=True, err=True)

    def reasoning(self, text: str) -> None:
        if not self._is_reasoning and not text.strip():
            return
        shown_text = text if self._is_reasoning else f"thinking: {text.lstrip()}"
        self._is_reasoning = True
        self._has_output = True
        click.secho(plain_lines(shown_text), dim=True, nl=False, err=True)

    def text(self, text: str) -> None:
        if text:
            self._end_reasoning()
            self._has_output = True
            click.echo(plain_lines(text), nl=False)

    def failure(self, error: CyxError) -> None:
        """Say why a worker is replaced. The next one continues the response."""
        line_end = "\n" * self._has_output
        click.echo(f"{line_end}{plain_lines(str(error))}\nlooking for another worker", err=True)

    def finish(self, outcome: str, length_limit: str = "--num-predict") -> None:
        """End the response's line, and say so if a limit has cut it off."""
        self._end_reasoning()
        click.echo()
        if outcome in ("length", "context"):
            limit = length_limit if outcome == "length" else "the model's context"
            click.secho(f"(cut off by {limit})", dim=True, err=True)

    def dropped(self, count: int) -> None:
        """Say how many earlier prompts the model no longer sees, if any."""
        if count:
            exchanges = "prompt and its response" if count == 1 else f"{count} prompts and their responses"
            click.echo(f"(the context was full: dropped the oldest {exchanges})", err=True)

    def _end_reasoning(self) -> None:
        if self._is_reasoning:
            self._is_reasoning = False
            click.echo(err=True)
