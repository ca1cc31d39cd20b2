"""Holds a real node's jobs at chosen points, so that a test acts before they go on, on a machine of any speed.

`python gates.py FOLDER ARGUMENTS` runs `cyxnode ARGUMENTS`. A gate is closed while FOLDER/NAME.gate exists.
"""

import os
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress
from enum import StrEnum, auto
from pathlib import Path
from unittest.mock import patch

FROZEN_S = 10  # A further report then follows, in case the buyer has missed one.
TOKENS_BEFORE_GATE = 12


class Gate(StrEnum):
    BID = auto()  # The node ignores announced jobs.
    STEP = auto()  # It freezes its workers after each report of a step, until it stops the job or for FROZEN_S.
    CANCEL = auto()  # A job that reports a step waits for its cancellation, even if the gate is opened meanwhile.
    CLAIM = auto()  # It computes and reports an instalment, but does not claim it.
    BACKLOG = auto()  # It begins no instalment while two are unpaid.
    VERDICT = auto()  # A simulated juror does not begin to verify.
    TOKEN = auto()  # The node sends only the first TOKENS_BEFORE_GATE tokens of a response.


class Gates:
    """The gates of some nodes, all of which are open at first."""

    def __init__(self, folder):
        self.folder = folder
        self.program = [sys.executable, "-P", __file__, str(folder)]

    def installed(self):
        """Return a context in which `commands` starts its processes with these gates."""
        return patch("support.processes.commands.CYXNODE", self.program)

    @contextmanager
    def closed(self, gate):
        self._file(gate).touch()
        try:
            yield
        finally:
            self.open(gate)

    def open(self, gate):
        self._file(gate).unlink(missing_ok=True)

    def is_closed(self, gate):
        return self._file(gate).exists()

    def held_pids(self, gate):
        """Return the processes that have had to wait at a gate since it was closed."""
        return [int(line) for line in self._file(gate).read_text().splitlines()]

    def report_arrival(self, gate):
        with suppress(FileNotFoundError), open(os.open(self._file(gate), os.O_WRONLY | os.O_APPEND), "w") as file:
            file.write(f"{os.getpid()}\n")

    def _file(self, gate):
        return self.folder / f"{gate}.gate"


def _patch_node(gates):
    import psutil
    import trio

    from cyxnode.executor.inprocess.simulated import SimulatedCompute
    from cyxnode.extensions.serving.conversations.response import PendingResponse
    from cyxnode.scheduler.worker.bidding.bidding import Bidder
    from cyxnode.scheduler.worker.training.backlog import Backlog
    from cyxnode.scheduler.worker.training.computation import LOADING, Computation
    from cyxnode.scheduler.worker.training.runner import InstalmentRunner

    async def wait_at(gate):
        gates.report_arrival(gate)
        while gates.is_closed(gate):  # noqa: ASYNC110 -- another process opens it
            await trio.sleep(0.1)

    def on_announce(*arguments, original=Bidder.on_announce):
        if not gates.is_closed(Gate.BID):
            original(*arguments)

    def signal_workers(number):
        for process in psutil.Process().children(recursive=True):
            with suppress(psutil.NoSuchProcess):
                process.send_signal(number)

    async def freeze(runner):
        signal_workers(signal.SIGSTOP)
        try:
            with trio.move_on_after(FROZEN_S):
                while gates.is_closed(Gate.STEP) and not runner.stopped:  # noqa: ASYNC110
                    await trio.sleep(0.1)
        finally:
            signal_workers(signal.SIGCONT)

    async def work(runner, instalment, emit, original=InstalmentRunner.work):
        async def report(event):
            await emit(event)
            if event.step and gates.is_closed(Gate.STEP) and not runner.stopped:
                await freeze(runner)

        result = await original(runner, instalment, report)
        await wait_at(Gate.CLAIM)
        return result

    async def report_progress(computation, instalment, event, original=Computation._report):
        await original(computation, instalment, event)
        if event.step and gates.is_closed(Gate.CANCEL):
            gates.report_arrival(Gate.CANCEL)
            computation.activity = LOADING  # Otherwise the node would take a long wait for an overrun or a stall.
            while not computation.backlog.stop_reason:  # noqa: ASYNC110
                await trio.sleep(0.1)

    def why_full(backlog, *arguments, original=Backlog.why_full):
        is_held = gates.is_closed(Gate.BACKLOG) and len(backlog.claims()) >= 2
        return "a test holds the job" if is_held else original(backlog, *arguments)

    async def judge(*arguments, original=SimulatedCompute.judge, **options):
        await wait_at(Gate.VERDICT)
        return await original(*arguments, **options)

    async def on_tokens(response, event, original=PendingResponse._on_tokens):
        if response._output_tokens >= TOKENS_BEFORE_GATE:
            await wait_at(Gate.TOKEN)
        await original(response, event)

    Bidder.on_announce = on_announce
    InstalmentRunner.work = work
    Computation._report = report_progress
    Backlog.why_full = why_full
    SimulatedCompute.judge = judge
    PendingResponse._on_tokens = on_tokens


def _patch_local_network(gates):
    """Give the gates to the nodes that this process starts."""

    class Popen(subprocess.Popen):
        def __init__(self, command, *arguments, **options):
            if "cyxnode.cli.main" in command and "--stake" in command:
                command = [*gates.program, *command[command.index("cyxnode.cli.main") + 1 :]]
            super().__init__(command, *arguments, **options)

    subprocess.Popen = Popen


if __name__ == "__main__":
    from cyxnode.cli.main import main
    from cyxnode.common.postponed import enable_postponing

    enable_postponing()  # as `main` does before it imports the node
    install_gates = _patch_local_network if "--local" in sys.argv else _patch_node
    install_gates(Gates(Path(sys.argv.pop(1))))
    main()
