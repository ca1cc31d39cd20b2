"""How a job looks on a terminal: stages as they come, one live bar while it works, then waterfall and receipt."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Any

import trio
from rich.console import Console
from rich.progress import BarColumn, Progress, TextColumn, TimeElapsedColumn
from rich.table import Table

from ...client.requester.result import Result
from ...client.requester.saved_checkpoints import checkpoints_json
from ...common.text import plain, unmarked
from ...install import shell_line
from ...protocol.evidence.frozen.receipt5 import NOT_VERIFIED
from ...scheduler.buyer.log.phases import FINAL, JobPhase, stage_label
from ...scheduler.buyer.request import Measured, News, Stage

WATERFALL = (
    ("deposit", "submitted", "deposited"),
    ("find a worker", "submitted", "awarded"),
    ("download and start", "awarded", "started"),
    ("work", "started", "claimed"),
    ("verify", "claimed", "carried"),
    ("more instalments", "checkpoint", "completed"),
    ("download and close", "carried", "completed"),
)
"""A timeline has the first time of each stage, so `work` and `verify` are those of the first instalment."""


REMIND_S = 10.0
WAITS = {
    "": "the network",
    "announced": "a bid",
    "bids": "the award",
    "awarded": "the winning bidder to download the job, test it and start",
    "started": "the worker's first progress report",
    "training": "more progress; an unresponsive worker gets notice and is replaced",
    "claimed": "the selection of jurors",
    "seated": "a majority of jurors to approve the instalment",
    "carried": "the download of the paid instalment",
    "fetched": "the worker to close the contract",
    "checkpoint": "the next instalment",
    "notice": "the worker's last claim, or the end of the notice period",
    "left": "another worker",
    "waiting for worker": "the worker to come back, since no other could take the job",
}
"""What a job waits for after each stage."""
COLOURS = {
    "trouble": "red",
    "declined": "dim",
    "notice": "yellow",
    "left": "yellow",
    "not verified": "yellow",
    "small jury": "yellow",
}
BESIDE_METRICS = 43  # columns that the words, the share and the time of a live bar take


class JobView:
    """Shows the news of one job. Everything goes to `console`, so results on standard output stay clean."""

    def __init__(self, console: Console | None = None) -> None:
        self.console = console or Console(stderr=True)
        self.validation: Mapping[str, float] = {}
        """Held-out metrics by name, as the worker says."""
        self.units = "units"
        """What the job's contract counts."""
        self._bar: Progress | None = None
        self._task: Any = None
        self._began_ms: int | None = None
        self._share: float | None = None
        self._last, self._heard_s, self._patience_s = "", 0.0, REMIND_S

    @asynccontextmanager
    async def shown(self) -> AsyncIterator[None]:
        """While the context is open, silence is explained after REMIND_S, and again each time it has lasted twice as
        long."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._remind)
            try:
                yield
            finally:
                self.stop()
            nursery.cancel_scope.cancel()

    async def _remind(self) -> None:
        began_s = self._heard_s = trio.current_time()
        while True:
            await trio.sleep_until(min(self._heard_s + self._patience_s, trio.current_time() + REMIND_S))
            now_s = trio.current_time()
            if now_s >= self._heard_s + self._patience_s:
                self._patience_s *= 2
                text = f"for {WAITS.get(self._last, 'the end')} ({now_s - began_s:.0f} s so far)"
                self._line(f"[dim]{'':9}[/]  [yellow]{'waiting':12}[/]", text)

    def observe(self, news: News) -> None:
        """One piece of news. A report without progress does not end a silence."""
        if isinstance(news, Stage) or news.share != self._share:
            self._heard_s, self._patience_s = trio.current_time(), REMIND_S
        match news:
            case Stage():
                self._stage(news)
            case Measured():
                self._progress(news)

    def _line(self, marked: str, text: str) -> None:
        self.console.print(marked, unmarked(text), highlight=False, soft_wrap=True)

    def _stage(self, stage: Stage) -> None:
        if self._began_ms is None or stage.name == "submitted":
            self._began_ms = stage.at_ms
        if stage.name in ("claimed", "left", "completed", "cancelled"):
            self.stop()
        self._last = stage.name if stage.name in WAITS else self._last
        seconds = (stage.at_ms - self._began_ms) / 1000
        colour = COLOURS.get(stage.name, "cyan")
        detail = stage.detail
        if stage.name in ("claimed", "carried", "checkpoint"):
            detail = detail.replace(" units", f" {self.units}")
        self._line(f"[dim]{seconds:7.2f} s[/]  [{colour}]{stage_label(stage.name, detail):14}[/]", detail)

    def _progress(self, news: Measured) -> None:
        self._share, self.validation = news.share, news.validation or self.validation
        if news.share >= 1 and self._last in ("claimed", "seated", "carried", "fetched"):  # overtaken by the claim
            return
        self._last = "training"
        width = min(32, self.console.width // 8)
        if self._bar is None:
            self._bar = Progress(
                TextColumn("           working     "),
                BarColumn(bar_width=width),
                TextColumn("{task.percentage:5.1f} %  {task.fields[metrics]}"),
                TimeElapsedColumn(),
                console=self.console,
                transient=not self.console.is_terminal,
            )
            self._bar.start()
            self._task = self._bar.add_task("work", total=1_000_000, metrics="")
        text = _measures(news.batch)
        if self.validation:
            text += f"  validation: {_measures(self.validation)}"
        room = max(0, self.console.width - width - BESIDE_METRICS)  # or the bar would give way to them
        self._bar.update(self._task, completed=round(1_000_000 * news.share), metrics=text[:room])

    def stop(self) -> None:
        """End the live bar."""
        if self._bar is not None:
            self._bar.stop()
            self._bar = None


def _measures(metrics: Mapping[str, float]) -> str:
    return "  ".join(f"{plain(name)} {value:.4g}" for name, value in metrics.items())


def waterfall(timeline_ms: Mapping[str, int]) -> list[tuple[str, int, int]]:
    """(stage, start, duration) in milliseconds, for the stages that happened in this order."""
    rows = []
    for name, start, end in WATERFALL[:-1] if "checkpoint" in timeline_ms else WATERFALL:
        if name == "work" and end not in timeline_ms:  # an unverified claim is paid at once
            end = "carried"
        if start in timeline_ms and end in timeline_ms and timeline_ms[start] <= timeline_ms[end]:
            rows.append((name, timeline_ms[start], timeline_ms[end] - timeline_ms[start]))
    return rows


def show_waterfall(console: Console, timeline_ms: Mapping[str, int]) -> None:
    """Each stage as a bar on one time axis."""
    rows = waterfall(timeline_ms)
    total = max((start + length for _, start, length in rows), default=1) or 1
    table = Table(title="waterfall", title_justify="left", box=None, padding=(0, 1), show_header=False)
    for name, start, length in rows:
        left, width = round(40 * start / total), max(1, round(40 * length / total))
        table.add_row(name, f"{length:>7} ms", " " * left + "█" * width)
    console.print(table)


def last_lines(result: Result) -> list[str]:
    """What every job ends with: where its files are, what it has cost, and who verified it."""
    receipt, files, held_out = result.receipt or {}, result.files, result.validation_metrics
    verified = receipt.get("verified_by", [])
    lines = [
        f"job id        {result.job}",
        f"status        {result.status}" + (f": {plain(result.reason)}" if result.reason else ""),
    ]
    money = [f"{name:13} {text}" for name, text in result.money.rows]
    if JobPhase(result.status) not in FINAL:
        return [*lines, *money, f"detached      fetch the result with: cyxnode job result {result.job}"]
    if not files:
        return [*lines, *(money if result.money.contracts else ()), f"more          cyxnode job explain {result.job}"]
    lines += [
        f"result        {next((path for what, path in files.items() if what != 'receipt'), '-')}",
        f"receipt       {files.get('receipt') or '-'}",
        f"completed in  {receipt.get('completed_in_ms', 0) / 1000:.2f} s",
        *money,
    ]
    if "pinned" in files:
        lines.insert(3, f"pinned        {files['pinned']}")
    if "adapter" in files:
        lines.insert(3, f"adapter       {files['adapter']}")
    lines[3:3] = (f"{what:13} {value}" for what, value in checkpoints_json(files, result.job).items())
    if held_out:
        lines.insert(3, f"validation    {_measures(held_out)}")
    lines += _end_metrics(result)
    if verified:
        lines.append(f"verified by   {', '.join(verified)}")
    if receipt.get("verification") == NOT_VERIFIED:
        lines.append(f"not verified  no juror checked {'some of ' * bool(verified)}the work")
    if "adapter" in files:
        lines += adapter_hints(files["adapter"])
    return lines


def adapter_hints(folder: str) -> list[str]:
    """The commands that put an adapter to use."""
    adapter = shell_line(folder)
    return [
        f"to serve it   cyxnode models add NAME --from {adapter}",
        f"for Ollama    cyxnode export {adapter} --format gguf --output NAME.gguf",
    ]


def _end_metrics(result: Result) -> list[str]:
    """The worker's own figures, which no juror checks."""
    names = ("final_loss", "final_accuracy", "best_epoch")
    ended = {name: result.training_metrics[name] for name in names if name in result.training_metrics}
    figures, work = result.worker_figures, list[str]()
    if "compute_time_ms" in figures:
        work.append(f"{figures['compute_time_ms'] / 1000:.2f} s")
    if "tokens_generated" in figures:
        work.append(f"{figures['tokens_generated']:,} tokens")
    if "gpu_utilization" in figures:
        work.append(f"GPU utilisation {figures['gpu_utilization']:.0%}")
    lines = [f"end metrics   {_measures(ended)}"] if ended else []
    return [*lines, f"compute       {', '.join(work)}, as reported by the worker"] if work else lines
