"""Prompts of a person or a script, line by line. Reading never holds up the network."""

from __future__ import annotations

import os
import sys
from dataclasses import dataclass

import click
import trio

from ...protocol.errors import LocalError
from ...protocol.limits.compute import PROMPT_MAX_BYTES

_CHUNK_BYTES = 65_536
END_OF_INPUT = "Ctrl-Z and Enter" if sys.platform == "win32" else "Ctrl-D"


@dataclass(slots=True)
class InputLines:
    """The lines of a file descriptor. A person is asked for each."""

    descriptor: int = 0
    _read: bytes = b""
    _ended: bool = False

    @property
    def is_person(self) -> bool:
        """Whether somebody sits there."""
        return os.isatty(self.descriptor)

    def invite(self) -> None:
        """Show a person that it is its turn."""
        if self.is_person:
            click.echo("> ", nl=False, err=True)

    async def next(self) -> str | None:
        """The next line that says something; None after the last one. LocalError for one that is no prompt."""
        self.invite()
        while True:
            line, end, rest = self._read.partition(b"\n")
            if len(line) > PROMPT_MAX_BYTES:
                self._read = b""
                raise LocalError(f"has more than {PROMPT_MAX_BYTES} bytes", field="prompt", fix="write a shorter line")
            if end or self._ended:
                self._read = rest
                if text := _decoded(line).strip():
                    return text
                if not end:
                    return None
                self.invite()
            else:
                # not through sys.stdin: who is left waiting there keeps the process from ending
                more: bytes = await trio.to_thread.run_sync(self._read_some, abandon_on_cancel=True)  # type: ignore[call-arg]
                self._read = self._read + more
                self._ended = not more

    def _read_some(self) -> bytes:
        if sys.platform == "win32" and self.is_person:  # `os.read` would give the console's code page, and not UTF-8
            with open(self.descriptor, "rb", buffering=0, closefd=False) as console:
                return console.read(_CHUNK_BYTES)
        return os.read(self.descriptor, _CHUNK_BYTES)


def _decoded(line: bytes) -> str:
    try:
        return line.decode()
    except UnicodeDecodeError as error:
        raise LocalError(f"is not UTF-8: byte {error.start}", field="prompt", fix="write it in UTF-8") from None
