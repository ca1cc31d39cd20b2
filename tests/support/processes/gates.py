"""Holds a real node's jobs at chosen points, so that a test acts before they go on, on a machine of any speed.

`python gates.py FOLDER ARGUMENTS` runs `cyxnode ARGUMENTS`. A gate is closed while FOLDER/NAME.gate exists.
"""

import signal
import sys
from contextlib import contextmanager, suppress
from enum import StrEnum, auto
from pathlib import Path
from unittest.mock import patch

FROZEN_S = 10  # A further report then follows, in case the buyer has missed one.


class Gate(StrEnum):
    BID = auto()  # The node ignores announced jobs.
    STEP = auto()  # It freezes its workers after each report of a step, until it stops the job or for FROZEN_S.
    CLAIM = auto()  # It computes and reports an instalment, but does not claim it.
    BACKLOG = auto()  # It begins no instalment while two are unpaid.
    VERDICT = auto()  # A simulated juror does not begin to verify.


class Gates:
    """The gates of some nodes, all of which are open at first."""

    def __init__(self, folder):
        self.folder = folder

    def installed(self):
        """Return a context in which `commands` starts its processes with these gates."""
        return patch("support.processes.commands.CYXNODE", [sys.executable, "-P", __file__, str(self.folder)])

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

    def _file(self, gate):
        return self.folder / f"{gate}.gate"


def _patch_node(gates):
    import psutil
    import trio

    from cyxnode.executor.inprocess.simulated import SimulatedCompute
    from cyxnode.scheduler.worker.bidding.bidding import Bidder
    from cyxnode.scheduler.worker.training.backlog import Backlog
    from cyxnode.scheduler.worker.training.runner import InstalmentRunner

    async def wait_at(gate):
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

    def why_full(backlog, *arguments, original=Backlog.why_full):
        is_held = gates.is_closed(Gate.BACKLOG) and len(backlog.claims()) >= 2
        return "a test holds the job" if is_held else original(backlog, *arguments)

    async def judge(*arguments, original=SimulatedCompute.judge, **options):
        await wait_at(Gate.VERDICT)
        return await original(*arguments, **options)

    Bidder.on_announce = on_announce
    InstalmentRunner.work = work
    Backlog.why_full = why_full
    SimulatedCompute.judge = judge


if __name__ == "__main__":
    from cyxnode.cli.main import main
    from cyxnode.common.postponed import enable_postponing

    enable_postponing()  # as `main` does before it imports the node
    _patch_node(Gates(Path(sys.argv.pop(1))))
    main()
