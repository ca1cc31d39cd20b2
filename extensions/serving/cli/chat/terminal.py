"""Reads prompts line by line from a terminal or a pipe, without blocking the event loop."""

from __future__ import annotations

import os
import sys
from dataclasses import dataclass

import click
import trio

from .....protocol.errors import LocalError
from .....protocol.limits.compute import PROMPT_MAX_BYTES

_CHUNK_BYTES = 65_536
END_OF_INPUT = "Ctrl-Z and Enter" if sys.platform == "win32" else "Ctrl-D"


@dataclass(slots=True)
class InputLines:
    """Reads lines from a file descriptor, and shows a prompt sign before each if it is a terminal."""

    descriptor: int = 0
    _buffer: bytes = b""
    _at_eof: bool = False

    @property
    def is_interactive(self) -> bool:
        """Whether the input is a terminal."""
        return os.isatty(self.descriptor)

    def show_prompt(self) -> None:
        """Print the prompt sign if the input is a terminal."""
        if self.is_interactive:
            click.echo("> ", nl=False, err=True)

    async def next(self) -> str | None:
        """Return the next non-blank line, or None at the end of the input.

        Raises LocalError if the line is too long or is not UTF-8.
        """
        self.show_prompt()
        while True:
            line, newline, rest = self._buffer.partition(b"\n")
            if len(line) > PROMPT_MAX_BYTES:
                self._buffer = b""
                raise LocalError(f"has more than {PROMPT_MAX_BYTES} bytes", field="prompt", fix="write a shorter line")
            if newline or self._at_eof:
                self._buffer = rest
                if text := _decode(line).strip():
                    return text
                if not newline:
                    return None
                self.show_prompt()
            else:
                # Avoid sys.stdin: an abandoned thread that is blocked on it keeps the process from exiting.
                chunk: bytes = await trio.to_thread.run_sync(self._read_chunk, abandon_on_cancel=True)  # type: ignore[call-arg]
                self._buffer = self._buffer + chunk
                self._at_eof = not chunk

    def _read_chunk(self) -> bytes:
        if (
            sys.platform == "win32" and self.is_interactive
        ):  # `os.read` would give the console's code page, and not UTF-8
            with open(self.descriptor, "rb", buffering=0, closefd=False) as console:
                return console.read(_CHUNK_BYTES)
        return os.read(self.descriptor, _CHUNK_BYTES)


def _decode(line: bytes) -> str:
    try:
        return line.decode()
    except UnicodeDecodeError as error:
        raise LocalError(f"is not UTF-8: byte {error.start}", field="prompt", fix="write it in UTF-8") from None
