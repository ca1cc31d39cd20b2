"""Shows on standard error how a node prepares a model."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import trio
from rich.console import Console

from .....common.screen import PHASE_LINES_S, Show, log_line, terminal_bar
from ...conversations.buyer import Conversation
from ...router.hosts import LoadProgress, OnProgress
from ...router.providers import ModelProviders
from ...router.response_stream import ResponseStream


@contextmanager
def showing_progress(started_at: float) -> Iterator[OnProgress]:
    """Write a line for each step of the loading, with a bar on a terminal and with further lines in a log."""
    console = Console(stderr=True)
    activity = ""
    line_at = 0.0
    bar: Show | None = None

    def show(progress: LoadProgress) -> None:
        nonlocal activity, line_at, bar
        now = trio.current_time()
        text = ": ".join(filter(None, (progress.activity, progress.amount)))
        if progress.activity != activity or (bar is None and now >= line_at + PHASE_LINES_S):
            bar_context.close()
            activity = progress.activity
            line_at = now
            log_line(now - started_at, "preparing", text)
            has_bar = console.is_interactive and progress.total_bytes
            bar = bar_context.enter_context(terminal_bar(console)) if has_bar else None
        if bar is not None:
            bar(progress.fraction, progress.amount)

    with ExitStack() as bar_context:
        yield show


@contextmanager
def showing_loading(stream: ResponseStream, started_at: float) -> Iterator[ResponseStream]:
    """Show each loading that a response waits for. Its bar ends when a worker is connected."""
    with ExitStack() as display:
        on_connect = stream.on_connect

        def begin(progress: LoadProgress) -> None:
            stream.on_load_progress = display.enter_context(showing_progress(started_at))
            stream.on_load_progress(progress)

        def end(providers: ModelProviders, conversation: Conversation) -> None:
            display.close()
            stream.on_load_progress = begin
            on_connect(providers, conversation)

        stream.on_load_progress = begin
        stream.on_connect = end
        yield stream
