"""Lets the tasks of one contract wait for each other."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

import trio


class Changes:
    """Wakes all waiting tasks when the state that they share has changed."""

    def __init__(self) -> None:
        self._scopes = list[trio.CancelScope]()

    def notify(self) -> None:
        for scope in self._scopes:
            scope.cancel()

    @contextmanager
    def interrupting(self) -> Iterator[trio.CancelScope]:
        """Cancel the block at the next change."""
        with trio.CancelScope() as scope:
            self._scopes.append(scope)
            try:
                yield scope
            finally:
                self._scopes.remove(scope)

    async def until(self, condition: Callable[[], object]) -> None:
        while not condition():
            with self.interrupting():
                await trio.sleep_forever()
