"""Gossip topics that are joined once for all who listen to them."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import partial

import trio

from ...protocol.ports.transport import GossipMessage, GossipValidator, GossipVerdict, Transport

Listener = Callable[[GossipMessage], GossipVerdict | None]
"""Returns None when it passes the message to another process, whose verdict would come too late."""


@dataclass(slots=True, eq=False)
class _Topic:
    listeners: list[Listener] = field(default_factory=list)
    joined: trio.Event = field(default_factory=trio.Event)
    left: trio.Event = field(default_factory=trio.Event)


@dataclass(slots=True)
class SharedTopics:
    """`validate` judges a message on which no listener has a verdict."""

    transport: Transport
    nursery: trio.Nursery
    validate: GossipValidator
    _topics: dict[str, _Topic] = field(default_factory=dict)

    @asynccontextmanager
    async def subscribe(self, name: str, listener: Listener) -> AsyncIterator[None]:
        if (topic := self._topics.get(name)) is None:
            topic = self._topics[name] = _Topic()
            self.nursery.start_soon(self._stay_joined, name, topic)
        topic.listeners.append(listener)
        try:
            await topic.joined.wait()
            yield
        finally:
            topic.listeners.remove(listener)
            topic.left.set()

    async def _stay_joined(self, name: str, topic: _Topic) -> None:
        while topic.listeners:  # one may have come while the topic was being left
            async with self.transport.subscribe(name, partial(self._deliver, topic)):
                topic.joined.set()
                while topic.listeners:
                    topic.left = trio.Event()
                    await topic.left.wait()
                topic.joined = trio.Event()
        del self._topics[name]

    def _deliver(self, topic: _Topic, message: GossipMessage) -> GossipVerdict:
        verdicts = [listener(message) for listener in tuple(topic.listeners)]
        return next((verdict for verdict in verdicts if verdict is not None), None) or self.validate(message)
