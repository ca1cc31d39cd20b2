"""Holds a real node's jobs at chosen points, so that a test acts before they go on, on a machine of any speed.

`python gates.py FOLDER ARGUMENTS` runs `cyxnode ARGUMENTS`. A gate is closed while FOLDER/NAME.gate exists.
"""

import sys
from contextlib import contextmanager
from enum import StrEnum, auto
from pathlib import Path
from unittest.mock import patch


class Gate(StrEnum):
    BID = auto()  # The node ignores announced jobs.
    CLAIM = auto()  # It computes and reports an instalment, but does not claim it.
    BACKLOG = auto()  # It begins no instalment while two are unpaid.
    VERDICT = auto()  # A simulated juror does not begin to verify.


class Gates:
    """The gates of some nodes, all of which are open at first."""

    def __init__(self, folder):
        self.folder = folder

    def installed(self):
        """Return a context in which `commands` starts its processes with these gates."""
        return patch("commands.CYXNODE", [sys.executable, "-P", __file__, str(self.folder)])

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
    import trio

    from cyxnode.executor.inprocess.simulated import SimulatedCompute
    from cyxnode.scheduler.worker.backlog import Backlog
    from cyxnode.scheduler.worker.bidding import Bidder
    from cyxnode.scheduler.worker.runner import InstalmentRunner

    async def wait_at(gate):
        while gates.is_closed(gate):  # noqa: ASYNC110 -- another process opens it
            await trio.sleep(0.1)

    def on_announce(*arguments, original=Bidder.on_announce):
        if not gates.is_closed(Gate.BID):
            original(*arguments)

    async def work(*arguments, original=InstalmentRunner.work, **options):
        result = await original(*arguments, **options)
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
