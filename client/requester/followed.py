"""A job that this process follows: its news so far, and whether it has ended, for as many as want to know."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field

import trio

from ...scheduler.buyer.job_run import JobRun
from ...scheduler.buyer.request import News
from ..limits import NEWS_KEPT_MAX


@dataclass(slots=True)
class Followed:
    """`run` leads it, until `scope` is cancelled; `failure` is what kept it from an end."""

    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    run: JobRun | None = None
    resumed: int = 0  # the number of the job log that it takes up, known before `run` is
    ended: bool = False
    failure: Exception | None = None
    encoded_answers: bytes | memoryview | None = None  # of prompts: what the receipt's CID names
    heard: int = 0  # how many news there were
    _news: deque[News] = field(default_factory=lambda: deque(maxlen=NEWS_KEPT_MAX))
    _changed: trio.Event = field(default_factory=trio.Event)

    @property
    def name(self) -> str:
        """Its present id; empty while it has none."""
        return self.run.record.told.name if self.run is not None and self.run.record.told.jobs else ""

    def hear(self, news: News) -> None:
        """The next one."""
        self._news.append(news)
        self.heard += 1
        self._wake()

    def end(self, failure: Exception | None) -> None:
        """There will be no more news."""
        self.ended = True
        self.failure = failure
        self._wake()

    async def announced(self) -> str:
        """The id, once there is one. Raises what kept it from that."""
        while not self.name and not self.ended:
            await self._changed.wait()
        if self.failure is not None:
            raise self.failure
        return self.name

    async def news(self, heard: int) -> tuple[int, list[News]]:
        """How many there were, and those after the first `heard` as far as they are kept: none at the end."""
        while self.heard <= heard and not self.ended:
            await self._changed.wait()
        new = min(self.heard - heard, len(self._news))
        return self.heard, list(self._news)[len(self._news) - new :]

    async def finished(self) -> None:
        """Wait for the end. Raises the failure."""
        while not self.ended:
            await self._changed.wait()
        if self.failure is not None:
            raise self.failure

    def _wake(self) -> None:
        self._changed.set()
        self._changed = trio.Event()
