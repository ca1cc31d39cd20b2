"""Shows on standard error what an evaluation waits for, and how far it is."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import trio

from .....common.screen import PHASE_LINES_S, log_line
from ...router.hosts import LoadProgress, OnProgress
from ..chat.loading import showing_progress
from .buying import Observer


@contextmanager
def showing_evaluation() -> Iterator[Observer]:
    """Write a line for each wait and each step of a loading, and one about the progress every PHASE_LINES_S."""
    started_at = progress_line_at = trio.current_time()
    show_loading: OnProgress | None = None

    def end_loading() -> None:
        nonlocal show_loading
        show_loading = None
        loading.close()

    def on_stage(label: str, text: str) -> None:
        end_loading()
        log_line(trio.current_time() - started_at, label, text)

    def on_load_progress(progress: LoadProgress) -> None:
        nonlocal show_loading
        show_loading = show_loading or loading.enter_context(showing_progress(started_at))
        show_loading(progress)

    def on_progress(fraction: float) -> None:
        nonlocal progress_line_at
        end_loading()
        if trio.current_time() >= progress_line_at + PHASE_LINES_S:
            progress_line_at = trio.current_time()
            on_stage("evaluating", f"{fraction:.0%} of the responses")

    with ExitStack() as loading:
        yield Observer(on_stage, on_load_progress, on_progress)
