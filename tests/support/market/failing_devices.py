"""A simulated machine whose device fails."""

from __future__ import annotations

from contextlib import asynccontextmanager
from dataclasses import dataclass

import trio

from cyxnode.executor.inprocess.simulated import SimulatedCompute, SimulatedWork
from cyxnode.protocol.errors import DeviceFailed


class FailingWork(SimulatedWork):
    """A session is lost with its first failure, as a CUDA context is."""

    lost = False

    def check(self):
        self.lost = self.lost or self.compute.broken
        if self.lost:
            self.compute.failures += 1
            raise DeviceFailed("CUDA error: unspecified launch failure")

    async def work(self, emit, units=0):
        async def report(batch):
            await emit(batch)
            if 0 < self.compute.fails_after <= batch.step:
                self.compute.fails_after = 0
                self.compute.fail(self.compute.fails_for_s)
            self.check()

        self.check()
        return await super().work(report, units)

    async def repeat(self, units):
        await trio.lowlevel.checkpoint()
        self.check()
        return await super().repeat(units)

    async def copy(self, leaf, part):
        self.check()
        return await super().copy(leaf, part)


@dataclass
class FailingCompute(SimulatedCompute):
    """A machine whose device fails for `fails_for_s` after `fails_after` units, or when `fail` is called."""

    fails_after: int = 0
    fails_for_s: float = 0.0
    failures: int = 0
    _works_from_s: float = 0.0

    @property
    def broken(self):
        return trio.current_time() < self._works_from_s

    def fail(self, for_s):
        """Open sessions are lost; new ones work again after this time."""
        self._works_from_s = trio.current_time() + for_s
        for session in self.sessions:
            session.lost = True

    def __post_init__(self):
        self.sessions = []

    @asynccontextmanager
    async def work(self, order):
        await trio.lowlevel.checkpoint()
        self.sessions.append(FailingWork(self, order))
        yield self.sessions[-1]

    async def judge(self, *arguments):
        if self.broken:
            await trio.lowlevel.checkpoint()
            self.failures += 1
            raise DeviceFailed("CUDA error: unspecified launch failure")
        return await super().judge(*arguments)
