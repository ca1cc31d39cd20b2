"""Renders a job on a terminal: its stages, a live progress bar, and finally its timeline and summary."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from contextlib import ExitStack, asynccontextmanager

import trio
from rich.console import Console
from rich.table import Table

from ...client.network.display import MARKET, Display
from ...client.requester.progress import TICK_S, JobProgress, Line, comparison_lines, loss_lines, metrics_text
from ...client.requester.result import Result
from ...client.requester.saved_checkpoints import checkpoints_json
from ...client.requester.summary import cost_rows
from ...client.runs.events import Estimated, Note, RunEvent
from ...common.screen import Show, elapsed_s, print_notes, terminal_bar
from ...common.text import elapsed_text, plain, unmarked
from ...scheduler.buyer.log.blocker import RUNNING, BlockerCause, stage_of_cause
from ...scheduler.buyer.request import JobUpdate, Stage
from ..extension import adapter_hints
from ..options.display import current_display
from .prices import show_estimate

WATERFALL = (
    ("deposit", "submitted", "deposited"),
    ("find a worker", "submitted", "awarded"),
    ("download and start", "awarded", "started"),
    ("work", "started", "claimed"),
    ("verify", "claimed", "carried"),
    ("more instalments", "carried", "completed"),
    ("download and close", "carried", "completed"),
)
"""The rows of the final timeline, as (label, first stage, last stage).

A timeline records only the first occurrence of each stage, so `work` and `verify` refer to the first instalment.
"""

COLOURS = {
    "trouble": "red",
    "declined": "dim",
    "notice": "yellow",
    "left": "yellow",
    "not verified": "yellow",
    **dict.fromkeys(("no jurors", "refused", "stopped", "awaiting jury", "worker silent"), "yellow"),
    "waiting": "dim",
}


class JobView:
    """Shows the events of one job. Everything goes to `console`, so results on standard output stay clean."""

    def __init__(
        self, console: Console | None = None, display: Display | None = None, *, start_s: float | None = None
    ) -> None:
        """`start_s` is the time on trio's clock from which the lines count, by default that of the first event."""
        self.console = console or Console(stderr=True)
        self.progress = JobProgress(display=display or current_display())
        self._display = display
        self._bar: Show | None = None
        self._bar_context = ExitStack()
        self._draws_bar = False
        self._start_s = start_s

    @asynccontextmanager
    async def live_display(self) -> AsyncIterator[None]:
        """Show progress while the context is open: a live bar on a terminal, or else a line at least once a minute."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._refresh_periodically)
            self._draws_bar = self.console.is_interactive
            try:
                yield
            finally:
                self._draws_bar = False
                self._update_bar()
            nursery.cancel_scope.cancel()

    async def _refresh_periodically(self) -> None:
        while True:
            if self._bar is None:
                self._print_due_lines()
            self._update_bar()
            await trio.sleep(TICK_S)

    def _print_due_lines(self) -> None:
        self._print(self.progress.due_lines(self._now_s()))

    def observe(self, event: JobUpdate) -> None:
        """Show the job's next event."""
        is_news = isinstance(event, Stage) and self.progress.is_news(event)
        lines = self.progress.update(event, self._now_s())
        self._update_bar()
        if isinstance(event, Stage) and is_news:
            self._print([self.progress.stage_line(event)], COLOURS.get(event.name, ""))
        self._print(lines)

    def observe_run(self, event: RunEvent) -> None:
        """Show what the driver does between jobs."""
        match event:
            case Estimated():
                # Connecting has updated the member list, which may have lacked the worker's name.
                self.progress = JobProgress(display=self._display or current_display())
                self.progress.expect(event.request)
                self._update_bar()  # A question may follow.
                show_estimate(self.console, event.estimate, event.request.terms, limits=False)
            case Note():
                print_notes([event.text])

    def enter(self, stage: str, line: Line) -> None:
        """Show a stage that was read from the chain, in the caller's own words."""
        self.progress.update(Stage(stage, 0, ""), self._now_s())
        self._print([line])

    def report(self, line: Line) -> None:
        """Show a line that changes no stage."""
        self._print([line])

    def _now_s(self) -> float:
        if self._start_s is None:
            self._start_s = trio.current_time() - elapsed_s()
        return trio.current_time() - self._start_s

    def _update_bar(self) -> None:
        """Keep a bar only while a job is open, so that callers can print before and after it."""
        if not self._draws_bar or not self.progress.stage or self.progress.has_ended:
            self._bar_context.close()
            self._bar = None
            return
        if self._bar is None:
            self._bar = self._bar_context.enter_context(terminal_bar(self.console))
        self._bar(self.progress.share, self.progress.status(self._now_s()))

    def _print(self, lines: list[Line], colour: str = "") -> None:
        for label, text in lines:
            head = f"[dim]{elapsed_text(self._now_s()):>9}[/]  [{colour or COLOURS.get(label, 'cyan')}]{label:14}[/]"
            self.console.print(head, unmarked(text), highlight=False, soft_wrap=True)


def waterfall(timeline_ms: Mapping[str, int]) -> list[tuple[str, int, int]]:
    """Return (label, start_ms, duration_ms) for each row of WATERFALL whose stages occurred in order."""
    if ending := timeline_ms.keys() & {"cancelled", "failed"}:
        timeline_ms = {**timeline_ms, "completed": max(timeline_ms[stage] for stage in ending)}
    unused_row = "download and close" if "checkpoint" in timeline_ms else "more instalments"
    rows = []
    for name, start, end in (row for row in WATERFALL if row[0] != unused_row):
        if name == "work" and end not in timeline_ms:  # an unverified claim is paid at once
            end = "carried"
        if name == "work" and _waited_before_work(timeline_ms):
            rows.append(("wait to start", timeline_ms[start], timeline_ms[RUNNING] - timeline_ms[start]))
            start = RUNNING
        if start in timeline_ms and end in timeline_ms and timeline_ms[start] <= timeline_ms[end]:
            rows.append((name, timeline_ms[start], timeline_ms[end] - timeline_ms[start]))
    return rows


def _waited_before_work(timeline_ms: Mapping[str, int]) -> bool:
    """Return whether a job's first delay was a queue or a download before its work, and not an interruption."""
    if RUNNING not in timeline_ms or "started" not in timeline_ms:
        return False
    later_stages = timeline_ms.keys() & {stage_of_cause(BlockerCause.PAUSED), "claimed", "carried"}
    return all(timeline_ms[RUNNING] <= timeline_ms[stage] for stage in later_stages)


def show_waterfall(console: Console, timeline_ms: Mapping[str, int], display: Display = MARKET) -> None:
    """Print each stage as a bar on a common time axis."""
    rows = [row for row in waterfall(timeline_ms) if display.shows_prices or row[0] != "deposit"]
    total = max((start + length for _, start, length in rows), default=1) or 1
    table = Table(title="waterfall", title_justify="left", box=None, padding=(0, 1), show_header=False)
    for name, start, length in rows:
        offset = round(40 * start / total)
        width = max(1, round(40 * length / total))
        table.add_row(name, f"{elapsed_text(length / 1_000):>9}", " " * offset + "█" * width)
    console.print(table)


def last_lines(result: Result, display: Display = MARKET, validation_step: int | None = None) -> list[str]:
    """Return a job's final summary: where its files are, what it cost, and who verified it.

    `validation_step` is the step of the validation metrics, if they are not those of the delivered weights.
    """
    receipt = result.receipt or {}
    files = result.files
    validation = result.validation_metrics
    jurors = receipt.get("verified_by", [])
    lines = [
        f"job id        {result.job}",
        f"status        {result.view.with_reason(plain(result.reason))}",
    ]
    money = [f"{name:13} {text}" for name, text in cost_rows(result.money, display)]
    if result.outcome is None:
        return [
            lines[0],
            f"status        {result.view}",
            *money,
            f"verification  {result.verification}",
            "detached      the worker has all that it needs, so you can close this laptop or switch it off",
            "to check      cyxnode job list, or cyxnode queue",
            f"to fetch it   cyxnode job result {result.job}",
        ]
    if not files:
        return [*lines, *(money if result.money.contracts else ()), f"more          cyxnode job explain {result.job}"]
    lines += [
        f"result        {next((path for kind, path in files.items() if kind != 'receipt'), '-')}",
        f"receipt       {files.get('receipt') or '-'}",
        f"completed in  {elapsed_text(receipt.get('completed_in_ms', 0) / 1_000)}",
        *money,
    ]
    if "pinned" in files:
        lines.insert(3, f"pinned        {files['pinned']}")
    if "adapter" in files:
        lines.insert(3, f"adapter       {files['adapter']}")
    lines[3:3] = (f"{kind:13} {value}" for kind, value in checkpoints_json(files, result.job).items())
    if validation:
        origin = "" if validation_step is None else f", at step {validation_step:,}"
        lines.insert(3, f"validation    {metrics_text(validation)}{origin}")
    if result.outcome is not None:
        steps = "" if result.steps_done is None else f", with {result.steps_done:,} of {result.steps_ordered:,} steps"
        lines.append(f"outcome       {result.outcome}{steps}")
    lines += _end_metrics(result)
    if jurors:
        lines.append(f"verified by   {display.names(jurors)}")
    lines.append(f"verification  {result.verification}")
    if "adapter" in files:
        lines += [f"{label:13} {text}" for label, text in loss_lines(result.training_loss)]
    lines += comparison_lines(result.start_comparison)
    return lines + (adapter_hints(files["adapter"]) if "adapter" in files else [])


def _end_metrics(result: Result) -> list[str]:
    """Return lines for the metrics that the worker reports. Jurors do not verify these."""
    names = ("final_loss", "final_accuracy", "best_epoch")
    final_metrics = {name: result.training_metrics[name] for name in names if name in result.training_metrics}
    figures = result.worker_figures
    work = list[str]()
    if "compute_time_ms" in figures:
        work.append(elapsed_text(figures["compute_time_ms"] / 1_000))
    if "tokens_generated" in figures:
        work.append(f"{figures['tokens_generated']:,} tokens")
    if "gpu_utilization" in figures:
        work.append(f"GPU utilisation {figures['gpu_utilization']:.0%}")
    counting = " (counted from 0)" if "best_epoch" in final_metrics else ""
    is_epoch_mean = "epoch_loss" in result.training_metrics and "validation_loss" not in result.training_metrics
    origin = "as means over an epoch" if is_epoch_mean else "on the validation set"
    lines = [f"end metrics   {metrics_text(final_metrics)}{counting}, {origin}"] if final_metrics else []
    return [*lines, f"compute       {', '.join(work)}, as reported by the worker"] if work else lines
