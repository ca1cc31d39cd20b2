"""Deletes a temporary folder when SIGTERM or a closed terminal ends the process, which skips Python's cleanup."""

from __future__ import annotations

import shutil
import signal
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path


@contextmanager
def deleted_on_termination(folder: Path) -> Iterator[None]:
    """Delete `folder` before a signal ends the process. Signals that the program handles or ignores are left alone."""

    def terminate(number: int, _frame: object) -> None:
        # Cleaning up through an exception would first wait for the threads of a download.
        shutil.rmtree(folder, ignore_errors=True)
        signal.signal(number, signal.SIG_DFL)
        signal.raise_signal(number)
        sys.exit(128 + number)  # A container's first process survives the signal.

    with ExitStack() as restore:
        if sys.platform != "win32" and threading.current_thread() is threading.main_thread():
            for number in (signal.SIGTERM, signal.SIGHUP):
                if signal.getsignal(number) == signal.SIG_DFL:
                    signal.signal(number, terminate)
                    restore.callback(signal.signal, number, signal.SIG_DFL)
        yield
