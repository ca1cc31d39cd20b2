"""Shows progress to the user of a program: as a bar on a terminal or in a notebook, and as lines in a log.

Nothing is written to standard output, which belongs to the program.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from html import escape
from importlib import import_module
from typing import TYPE_CHECKING, Any

from .phases import reporting_phases
from .text import elapsed_text, plain

if TYPE_CHECKING:
    from rich.console import Console

PHASE_LINES_S = 10.0  # minimum interval between two progress lines of one phase
BAR_REFRESHES_PER_S = 2
_start_s: ContextVar[float | None] = ContextVar("start_s", default=None)
_note_listener: ContextVar[Callable[[str], None] | None] = ContextVar("note_listener", default=None)

Show = Callable[[float, str], None]  # sets a bar's completed fraction (0 to 1) and its caption


def in_notebook() -> bool:
    """Return whether this process is a Jupyter kernel."""
    ipython: Any = sys.modules.get("IPython")
    shell = ipython.get_ipython() if ipython is not None else None
    return shell is not None and type(shell).__name__ == "ZMQInteractiveShell"


def is_watched() -> bool:
    """Return whether standard error goes to a terminal or a notebook."""
    return in_notebook() or (sys.stderr is not None and sys.stderr.isatty())


def print_notes(notes: Iterable[str]) -> None:
    """Write notes to standard error, whether or not it is a terminal."""
    for note in notes:
        if (listener := _note_listener.get()) is not None:
            listener(note)
        if sys.stderr is not None:
            sys.stderr.write(f"note: {note}\n")


@contextmanager
def listening_to_notes(listener: Callable[[str], None]) -> Iterator[None]:
    """Also pass each note of `print_notes` to `listener`."""
    token = _note_listener.set(listener)
    try:
        yield
    finally:
        _note_listener.reset(token)


def elapsed_s() -> float:
    """Return the time since `showing_phases` began, or 0 outside of it."""
    start_s = _start_s.get()
    return 0.0 if start_s is None else time.monotonic() - start_s


def log_line(seconds: float, label: str, text: str) -> None:
    """Write one line of a job's log to standard error."""
    if sys.stderr is not None:
        sys.stderr.write(f"{elapsed_text(seconds):>9}  {label:14} {plain(text)}\n")


class _PhaseLines:
    """Shows phases as whole lines, since warnings, download bars and the user's own output come between them."""

    def __init__(self) -> None:
        self._description = ""
        self._line_s = 0.0

    def begin(self, description: str) -> None:
        self._description = description
        self._write(description)

    def advance(self, detail: str) -> None:
        if elapsed_s() >= self._line_s + PHASE_LINES_S:
            self._write(f"{self._description}: {detail}")

    def _write(self, text: str) -> None:
        self._line_s = elapsed_s()
        log_line(self._line_s, "preparing", text)


@contextmanager
def showing_phases() -> Iterator[None]:
    """Start the clock of a job's log, and write a line for each phase of its preparation."""
    token = _start_s.set(time.monotonic())
    try:
        with reporting_phases(_PhaseLines()):
            yield
    finally:
        _start_s.reset(token)


@contextmanager
def progress_bar(title: str) -> Iterator[Show]:
    """Show a progress bar in a notebook or on a terminal, and yield the function that updates it."""
    if in_notebook():
        yield _notebook_bar(title)
    elif is_watched():
        with terminal_bar() as show:
            yield show
    else:
        yield lambda fraction, text: None


def _notebook_bar(title: str) -> Show:
    notebook: Any = import_module("IPython.display")

    def render(fraction: float, text: str) -> Any:
        bar = f'<progress value="{fraction:.4f}" max="1" style="width: 20em; vertical-align: middle"></progress>'
        return notebook.HTML(f"{escape(title)} {bar} {100 * fraction:.0f} % &nbsp; {escape(text)}")

    display_handle: Any = notebook.display(render(0, ""), display_id=True)
    return lambda fraction, text: display_handle.update(render(fraction, text))


@contextmanager
def terminal_bar(console: Console | None = None) -> Iterator[Show]:
    """Draw a one-line progress bar. If the caller passes its own `console`, the bar is erased at the end."""
    from rich.console import Console
    from rich.progress import BarColumn, Progress, ProgressColumn, Task, TextColumn
    from rich.table import Column
    from rich.text import Text

    start_s = time.monotonic() - elapsed_s()

    class ClockColumn(ProgressColumn):
        def render(self, task: Task) -> Text:
            return Text(f"{elapsed_text(time.monotonic() - start_s):>9} ", "dim")

    with Progress(
        ClockColumn(Column(no_wrap=True, width=10)),
        BarColumn(14, complete_style="green", table_column=Column(width=14)),
        TextColumn("{task.description}", markup=False, table_column=Column(no_wrap=True, ratio=1)),
        console=console or Console(stderr=True),
        refresh_per_second=BAR_REFRESHES_PER_S,
        transient=console is not None,
        redirect_stdout=sys.stdout is not None and sys.stdout.isatty(),
        expand=True,
    ) as progress:
        task = progress.add_task("", total=1)
        yield lambda fraction, text: progress.update(task, completed=fraction, description=plain(text))
