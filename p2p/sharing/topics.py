"""Shares one gossip subscription per topic among several listeners."""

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
    listener_removed: trio.Event = field(default_factory=trio.Event)


@dataclass(slots=True)
class SharedTopics:
    """Subscribes to each topic while it has listeners. `validate` decides if no listener returns a verdict."""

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
            topic.listener_removed.set()

    async def _stay_joined(self, name: str, topic: _Topic) -> None:
        while topic.listeners:  # a new listener may have arrived while unsubscribing
            async with self.transport.subscribe(name, partial(self._deliver, topic)):
                topic.joined.set()
                while topic.listeners:
                    topic.listener_removed = trio.Event()
                    await topic.listener_removed.wait()
                topic.joined = trio.Event()
        del self._topics[name]

    def _deliver(self, topic: _Topic, message: GossipMessage) -> GossipVerdict:
        verdicts = [listener(message) for listener in tuple(topic.listeners)]
        return next((verdict for verdict in verdicts if verdict is not None), None) or self.validate(message)
