"""Hostile peers for flood tests on the in-memory network. Each repeats one kind of traffic until cancelled."""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass

import msgspec
import trio

from cyxnode import __version__
from cyxnode.p2p.limits.transport import REQUEST_MAX_BYTES
from cyxnode.p2p.memory.transport import MemoryTransport
from cyxnode.protocol.envelope import codec
from cyxnode.protocol.envelope.envelope import seal
from cyxnode.protocol.envelope.gossip import pack
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.errors import CyxError
from cyxnode.protocol.limits.shared import FRAME_MAX_BYTES, GOSSIP_MESSAGE_MAX_BYTES
from cyxnode.protocol.messages.deal import DataRequest
from cyxnode.protocol.messages.presence import Capability, Heartbeat
from cyxnode.protocol.messages.trade import NoBid, Reason
from cyxnode.protocol.ports.transport import GossipMessage, GossipVerdict, Stream
from cyxnode.scheduler.wire.protocols import SHOW, SUMMONS
from cyxnode.scheduler.wire.wire import DATA, PEERS
from support.network.sample_messages import MESSAGES

START_MS = 1_800_000_000_000


@dataclass(slots=True)
class Flooder:
    """A flooding node. `victims` are the addresses that it dials, and `topics` are those that it publishes on."""

    key: KeyPair
    transport: MemoryTransport
    genesis: bytes
    victims: Sequence[str]
    topics: Sequence[str]
    rng: random.Random
    blob: str = ""  # the CID of a large blob that the victims hold

    async def meet(self) -> None:
        """Connect to everyone that lets us in."""
        for address in self.victims:
            with suppress(CyxError):
                await self.transport.connect(address)

    async def say(self, data: bytes) -> None:
        """Publish on a random topic."""
        await self.transport.publish(self.rng.choice(self.topics), data)

    def decline(self) -> NoBid:
        """Return a NoBid for a job that does not exist."""
        return NoBid(job=self.rng.randbytes(32), reason=Reason.BUSY, hint="")


Act = Callable[[Flooder], Awaitable[None]]


def _accept(_message: GossipMessage) -> GossipVerdict:
    return GossipVerdict.ACCEPT


async def messages(me: Flooder) -> None:
    """Publish well-formed messages about jobs that do not exist."""
    for _ in range(200):
        await me.say(pack([seal(me.key, me.genesis, me.decline())]))


async def garbage(me: Flooder) -> None:
    """Publish random bytes of the maximum message size."""
    for _ in range(10):
        await me.say(me.rng.randbytes(GOSSIP_MESSAGE_MAX_BYTES))


async def wrong_signatures(me: Flooder) -> None:
    """Publish messages with a flipped bit, some of them signed for another network."""
    for _ in range(50):
        sealed = bytearray(seal(me.key, me.rng.choice([me.genesis, bytes(32)]), me.decline()))
        sealed[-1] ^= 1
        await me.say(pack([bytes(sealed)]))


async def sybil_presence(me: Flooder) -> None:
    """Publish heartbeats and capabilities of 100 new keys without a stake."""
    now_ms = START_MS + round(trio.current_time() * 1000)
    sample = next(message for message in MESSAGES if isinstance(message, Heartbeat))
    beat = msgspec.structs.replace(sample, sequence=now_ms, sent_at_ms=now_ms)
    offer = next(message for message in MESSAGES if isinstance(message, Capability))
    offer = msgspec.structs.replace(offer, version=__version__)  # An outdated record would be ignored anyway.
    for _ in range(100):
        sybil = KeyPair(me.rng.randbytes(32))
        record = msgspec.structs.replace(offer, sequence=now_ms, sent_at_ms=now_ms)
        await me.say(pack([seal(sybil, me.genesis, me.rng.choice([beat, record]))]))


async def replays(me: Flooder) -> None:
    """Keep republishing the messages received on any topic."""
    received_messages: list[GossipMessage] = []

    def record_message(message: GossipMessage) -> GossipVerdict:
        received_messages.append(message)
        return GossipVerdict.ACCEPT

    async def listen(topic: str) -> None:
        async with me.transport.subscribe(topic, record_message):
            await trio.sleep_forever()

    async def repeat() -> None:
        while True:
            await trio.sleep(0.2)
            for message in me.rng.sample(received_messages[-200:], min(40, len(received_messages[-200:]))):
                await me.transport.publish(message.topic, message.data)

    async with trio.open_nursery() as nursery:
        for topic in me.topics:
            nursery.start_soon(listen, topic)
        nursery.start_soon(repeat)


async def connections(me: Flooder) -> None:
    """Connect and disconnect repeatedly."""
    for _ in range(20):
        await me.meet()
        for node in me.transport.connected():
            await me.transport.disconnect(node)


async def silent_streams(me: Flooder) -> None:
    """Open streams and send nothing on them."""
    for node in me.transport.connected():
        for protocol in (DATA, PEERS, SHOW, SUMMONS):
            with suppress(CyxError):
                await me.transport.open_stream(node, protocol)


async def unread_answers(me: Flooder) -> None:
    """Request a large blob and never read the response."""
    for node in me.transport.connected():
        with suppress(CyxError):
            stream = await me.transport.open_stream(node, DATA)
            await stream.send(codec.encode(DataRequest(cid=me.blob, job=bytes(32), leaves=True)))


async def huge_requests(me: Flooder) -> None:
    """Send a malformed request of the maximum size on every request protocol."""
    for node in me.transport.connected():
        for protocol in (PEERS, SHOW, SUMMONS):
            with suppress(CyxError):
                await me.transport.request(node, protocol, bytes(REQUEST_MAX_BYTES), timeout_s=2)


async def slow_requests(me: Flooder) -> None:
    """Send requests that never end, at one frame per second."""

    async def drip(stream: Stream) -> None:
        with suppress(CyxError):
            while True:
                await stream.send(bytes(FRAME_MAX_BYTES // 64))
                await trio.sleep(1)

    async with trio.open_nursery() as nursery:
        for node in me.transport.connected():
            for _ in range(40):
                with suppress(CyxError):
                    nursery.start_soon(drip, await me.transport.open_stream(node, PEERS))


FLOODS: tuple[Act, ...] = (
    messages, garbage, wrong_signatures, sybil_presence, replays, connections, silent_streams, unread_answers,
    huge_requests, slow_requests,
)  # fmt: skip


async def flood(me: Flooder, act: Act) -> None:
    """Repeat `act` at most twice a second, and reconnect before each round."""
    while True:
        await me.meet()
        with suppress(CyxError):
            await act(me)
        await trio.sleep(0.5)
