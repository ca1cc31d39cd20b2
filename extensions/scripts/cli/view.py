"""Shows a script job on a terminal: its output between our own lines, and its summary."""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from typing import Any, TextIO

import trio
from msgspec import UNSET

from ....cli.submit.placing import WITHOUT_RESULT
from ....cli.submit.render import JobView
from ....client.network.display import Display
from ....client.requester.progress import Line
from ....client.requester.result import Result
from ....client.requester.script_results import SCRIPT_FILES, adapter_folders, read_stored_result
from ....client.requester.summary import cost_rows
from ....common.installer import shell_line
from ....common.text import plain, size_text
from ....protocol.scripts import HOME_FILES, LACKS, TMP_FILES, ScriptResult
from ....scheduler.buyer.log.phases import Outcome
from ..buyer.hints import result_hints
from ..buyer.job import shortened_list
from ..buyer.terminal import OutputFilter

INTERRUPTED = 130
ADAPTERS_SHOWN_MAX = 3
_CONTINUED = ("timeout", "interrupted", "stopped")  # the causes after which a script has more to do


class OutputStream:
    """Writes filtered output to a stream. It goes on without it if its reader is gone, as after `| head`."""

    def __init__(self, stream: TextIO, output_filter: OutputFilter) -> None:
        self.is_closed = False
        self._stream = stream
        self._filter = output_filter

    async def write(self, text: str) -> None:
        await trio.to_thread.run_sync(self._write, text)  # A pager may block it for hours.

    def interrupt(self) -> None:
        """Prepare a terminal for a line of our own. A file or a pipe gets only what the script has written."""
        if self._stream.isatty() or self._stream is sys.stderr:
            self._write(self._filter.interrupt())

    def _write(self, text: str) -> None:
        try:
            self._stream.write(text)
            self._stream.flush()
        except BrokenPipeError:
            self.is_closed = True
            with open(os.devnull, "w") as nowhere, suppress(OSError):
                os.dup2(nowhere.fileno(), self._stream.fileno())  # Python flushes it again at exit.


class ScriptView(JobView):
    """A job's view that gives way to the script's output, since its bar and the script's would share a line."""

    def __init__(self, output: OutputStream) -> None:
        super().__init__()
        self.progress.counts_seconds = True
        self._output = output
        self._has_output = False

    async def show_output(self, text: str) -> None:
        self._has_output = True
        self._draws_bar = False
        self._update_bar()
        await self._output.write(text)

    def _print_due_lines(self) -> None:
        if not self._has_output:
            super()._print_due_lines()

    def _print(self, lines: list[Line], colour: str = "") -> None:
        if lines:
            self._output.interrupt()
        super()._print(lines, colour)


def script_fields(result: Result) -> dict[str, Any]:
    """Return the keys that a script job adds to a command's JSON."""
    paths = {kind: result.files.get(kind, "") for kind in SCRIPT_FILES}
    stored_result = read_stored_result(result.files.get("manifest"))
    left_out = [] if stored_result is None else list(stored_result.left_out or ())
    checkpoints = dict(result.remote_checkpoints)
    fields = {"remote_checkpoints": checkpoints, "left_out": left_out, "hints": result_hints(result)}
    return {"exit_code": result.exit_code, **paths, **fields}


def script_lines(result: Result, display: Display) -> list[str]:
    """Return a script job's summary: how it has ended, where its files are, and what can be done next."""
    files = result.files
    reason = f": {result.reason}" if result.outcome and result.reason not in ("", result.outcome) else ""
    rows = [("job id", result.job), ("status", f"{result.view}{reason}")]
    stored_result = read_stored_result(files.get("manifest"))
    if result.exit_code is not None:
        rows.append(("exit code", str(result.exit_code)))
    if result.exit_code == 0 and stored_result is not None and stored_result.exit.cause in _CONTINUED:
        rows.append(("", "the script got SIGTERM and exited cleanly; what it has saved is in the folder"))
    rows += [(kind, files[kind]) for kind in ("folder", "log", "environment", "receipt") if kind in files]
    if stored_result is not None:
        rows += _file_rows(stored_result, result.job)
    rows += _hint_rows(result)
    if sizes := result.remote_checkpoints:
        names = f"{shortened_list(list(sizes))} ({size_text(sum(sizes.values()))})"
        rows.append(("not fetched", f"{names}: cyxnode job result {result.job} --checkpoints"))
        if stored_result is not None and stored_result.left_out is not UNSET:
            rows.append(("", f"they stay on the worker until then, or until cyxnode job discard {result.job}"))
    rows += [*cost_rows(result.money, display), ("verification", "not verified, like every script")]
    if result.outcome is None:
        rows.append(("to see it", f"cyxnode job logs {result.job} --follow"))
        rows.append(("to fetch it", f"cyxnode job result {result.job}"))
    elif result.exit_code is None:
        if result.money.contracts:
            rows.append(("files", f"if it has started: cyxnode job checkpoint {result.job} --output so-far"))
        rows.append(("more", f"cyxnode job explain {result.job}"))
    else:
        rows += _continuation_rows(stored_result, result.job)
    adapters = adapter_folders(files)[:ADAPTERS_SHOWN_MAX]
    rows += [("to chat", shell_line("cyxnode", "chat", "--model", str(folder))) for folder in adapters]
    return [plain(f"{label:13} {text}") for label, text in rows]


def _file_rows(result: ScriptResult, job: str) -> list[tuple[str, str]]:
    """Say what a result lacks, and where the files are that the script has not written into its own folder."""
    rows = [("left out", line) for line in result.left_out or ()]
    if LACKS in result.exit.detail:
        rows.append(("", f"what is still on the worker: cyxnode job sync {job} '*' --once"))
        rows.append(("", f"it takes the worker's disk until cyxnode job discard {job}"))
    elif not result.files and not rows:
        rows.append(("files", "none: the script has created or changed no file"))
    folders = {entry.path.partition("/")[0] for entry in result.files}
    places = {HOME_FILES: "~", TMP_FILES: "/tmp"}
    return rows + [(f"from {place}", f"in {name}/ of the folder") for name, place in places.items() if name in folders]


def advice_lines(result: Result) -> list[str]:
    """Return the lines of the summary that say how to mend or continue a script whose result is on this machine."""
    stored_result = read_stored_result(result.files.get("manifest"))
    rows = [*_hint_rows(result), *_continuation_rows(stored_result, result.job)]
    return [plain(f"{label:13} {text}") for label, text in rows]


def _continuation_rows(result: ScriptResult | None, job: str) -> list[tuple[str, str]]:
    if result is None or result.exit.cause not in _CONTINUED or result.left_out is UNSET:
        return []
    return [
        ("to continue", f"cyxnode job rerun {job} --continue"),
        ("", "add the script's own flag for resuming after --, and --timeout for more time"),
    ]


def _hint_rows(result: Result) -> list[tuple[str, str]]:
    return [("hint", hint) for hint in result_hints(result)]


def exit_code_of(result: Result) -> int:
    """Return a command's exit code for a script job that has ended. It is 0 only if the script has succeeded."""
    if result.outcome is Outcome.COMPLETED and result.exit_code == 0:
        return 0
    return failure_code(result.outcome, result.exit_code)


def failure_code(outcome: Outcome | None, script_code: int | None) -> int:
    """Return a command's exit code for a script job that has not succeeded."""
    return script_code or (INTERRUPTED if outcome is Outcome.CANCELLED else WITHOUT_RESULT)
