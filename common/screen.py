"""Where the user of a program looks: at a terminal, at a notebook, or nowhere. Nothing is shown to nobody.

Standard output stays the program's own.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from html import escape
from importlib import import_module
from typing import Any

Show = Callable[[float, str], None]  # moves a bar to a share from 0 to 1, with a few words beside it


def in_notebook() -> bool:
    """Whether this process is the kernel of one."""
    ipython: Any = sys.modules.get("IPython")
    shell = ipython.get_ipython() if ipython is not None else None
    return shell is not None and type(shell).__name__ == "ZMQInteractiveShell"


def is_watched() -> bool:
    """Whether anybody sees what is said on standard error."""
    return in_notebook() or (sys.stderr is not None and sys.stderr.isatty())


def tell(notes: Iterable[str]) -> None:
    """Write notes to standard error. Unlike a bar, they belong in a log too."""
    for note in notes if sys.stderr is not None else ():
        sys.stderr.write(f"note: {note}\n")


@contextmanager
def progress_bar(title: str) -> Iterator[Show]:
    """A bar while the context is open."""
    if in_notebook():
        yield _notebook_bar(title)
    elif is_watched():
        with _terminal_bar(title) as show:
            yield show
    else:
        yield lambda share, text: None


def _notebook_bar(title: str) -> Show:
    notebook: Any = import_module("IPython.display")

    def drawn(share: float, text: str) -> Any:
        bar = f'<progress value="{share:.4f}" max="1" style="width: 20em; vertical-align: middle"></progress>'
        return notebook.HTML(f"{escape(title)} {bar} {100 * share:.0f} % &nbsp; {escape(text)}")

    shown: Any = notebook.display(drawn(0, ""), display_id=True)
    return lambda share, text: shown.update(drawn(share, text))


@contextmanager
def _terminal_bar(title: str) -> Iterator[Show]:
    from rich.console import Console
    from rich.markup import escape as unmarked
    from rich.progress import BarColumn, Progress, TaskProgressColumn, TextColumn, TimeElapsedColumn

    said = TextColumn("{task.fields[said]}")
    columns = (TextColumn("{task.description}"), BarColumn(32), TaskProgressColumn(), said, TimeElapsedColumn())
    with Progress(*columns, console=Console(stderr=True)) as progress:
        task = progress.add_task(unmarked(title), total=1.0, said="")
        yield lambda share, text: progress.update(task, completed=share, said=unmarked(text))
