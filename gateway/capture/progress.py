"""Lets the gateway see how far its capture process is, through a file that the process keeps replacing."""

from __future__ import annotations

import json
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

PROGRESS_FILE = "progress.json"
INTERRUPT_FILE = "interrupt"
IMPORTING = "loading PyTorch"
LOADING_TOKENIZER = "loading the tokenizer"
_DETAIL_INTERVAL_S = 0.5


class ProgressWriter:
    """The `PhaseListener` of the capture process."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._phase = ""
        self._written_s = 0.0

    def begin(self, description: str) -> None:
        self._phase = description
        self._write({"phase": description})

    def advance(self, detail: str) -> None:
        if time.monotonic() - self._written_s >= _DETAIL_INTERVAL_S:
            self._write({"phase": f"{self._phase}: {detail}"})

    def publish(self, report: dict[str, Any]) -> None:
        """Show the result so far."""
        self._write({"phase": self._phase, "report": report})

    @property
    def is_interrupted(self) -> bool:
        """Whether the gateway no longer needs the result of the current call."""
        return (self._folder / INTERRUPT_FILE).exists()

    def _write(self, progress: dict[str, Any]) -> None:
        self._written_s = time.monotonic()
        temporary = self._folder / f"{PROGRESS_FILE}.new"
        with suppress(OSError):  # Windows cannot replace a file while it is read. The next update follows soon.
            temporary.write_text(json.dumps(progress), encoding="ascii")
            temporary.replace(self._folder / PROGRESS_FILE)


def read_progress(folder: Path) -> dict[str, Any]:
    """Return the latest update, which is empty before the first one."""
    try:
        return dict(json.loads((folder / PROGRESS_FILE).read_bytes()))
    except OSError:
        return {}
