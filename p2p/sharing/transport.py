"""The `Transport` of one of several processes that have the same key.

Peers know a key as one libp2p host, so only the process that holds the host lock runs one. When it ends, a guest takes
the lock, listens on the same port and dials the same peers. To everyone else that is a short loss of connection.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

import trio

from ...protocol.errors import CyxError, LocalError, PeerUnreachable, first_error
from ...protocol.ports.transport import GossipValidator, RequestHandler, Stream, StreamHandler
from ...protocol.units import NodeId
from ..addresses import parse_address
from ..transport import Libp2pTransport
from .channel import Channel, ChannelStream, listen
from .guest import Guest
from .host import Host, Jobs
from .messages import HostFailure, HostReply, Incoming
from .topics import SharedTopics

if TYPE_CHECKING:
    from trio_typing import TaskStatus

HOST_SOCKET = "host.sock"
RETRY_S = 0.05
ATTACH_TIMEOUT_S = 30.0
HANDOVER_TIMEOUT_S = 10.0  # how long a stopping host lets its guests finish their calls


class HostLock(Protocol):
    """A lock between processes that ends with its holder. `acquire` never waits."""

    def acquire(self) -> bool: ...
    def release(self) -> None: ...


@dataclass(frozen=True, slots=True)
class Sharing:
    """The settings by which the processes of one identity find each other."""

    folder: Path  # for sockets; only its owner may enter it
    name: str  # unique among the running processes
    identity: bytes  # the key and the network
    lock: HostLock


class SharedTransport:
    """A transport that either runs the libp2p host, or is a guest of the process that does.

    `build` creates a libp2p transport on a port, where 0 means any. `validate` checks gossip to which only guests
    listen.
    """

    def __init__(self, sharing: Sharing, build: Callable[[int], Libp2pTransport], validate: GossipValidator) -> None:
        self._folder = sharing.folder
        self._lock = sharing.lock
        self._build = build
        self._validate = validate
        self.jobs: Jobs = tuple
        """The jobs that this process follows. Messages that name one of them come here."""
        self._guest = Guest(self._folder / HOST_SOCKET, f"{sharing.name}.sock", sharing.identity, lambda: self.jobs())
        self._host: Host | None = None
        self._hosting = trio.Event()
        self._stop = trio.Event()
        self._handlers: dict[str, RequestHandler] = {}
        self._stream_handlers: dict[str, StreamHandler] = {}
        self._tasks: trio.Nursery

    @property
    def hosted(self) -> Libp2pTransport | None:
        """The libp2p transport, if this process runs it."""
        return self._host.transport if self._host is not None else None

    async def wait_hosted(self) -> Libp2pTransport:
        """Wait until this process runs the libp2p transport."""
        await self._hosting.wait()
        assert self._host is not None
        return self._host.transport

    @asynccontextmanager
    async def run(self) -> AsyncIterator[SharedTransport]:
        """Join the network while the context is open. Raises LocalError if the host cannot be reached or replaced."""
        failure: BaseException | None = None
        try:
            async with trio.open_nursery() as nursery:
                self._tasks = nursery
                await nursery.start(self._keep_running)
                try:
                    yield self
                except Exception as error:
                    failure = error  # raised below: the nursery would wrap it
                finally:
                    self._stop.set()
        except ExceptionGroup as group:
            failure = failure or first_error(group)
        if failure is not None:
            raise failure

    async def _keep_running(self, task_status: TaskStatus[None]) -> None:
        lock = self._lock
        started = False
        deadline = trio.current_time() + ATTACH_TIMEOUT_S

        def on_ready() -> None:
            nonlocal started
            if not started:
                started = True
                task_status.started()

        while not self._stop.is_set():
            if lock.acquire():
                try:
                    return await self._run_as_host(on_ready)
                finally:
                    lock.release()
            await self._run_as_guest(on_ready)
            if not started and trio.current_time() > deadline:
                fix = "resume or end that process, or use another identity with --name"
                raise LocalError(f"{self._folder.parent} is in use by another process", field="data dir", fix=fix)
            await trio.sleep(RETRY_S)

    async def _run_as_host(self, on_ready: Callable[[], None]) -> None:
        async with AsyncExitStack() as stack:
            transport = await self._start_libp2p(stack)
            nursery = await stack.enter_async_context(trio.open_nursery())
            topics = SharedTopics(transport, nursery, self._validate)
            host = Host(transport, topics, self._folder, self._guest.identity, self._guest.jobs)
            for protocol, handler in self._handlers.items():
                host.serve(protocol, handler)
            for protocol, stream_handler in self._stream_handlers.items():
                host.serve_stream(protocol, stream_handler)
            for node, addresses in self._guest.book.items():
                transport.learn(node, addresses)
                if node in self._guest.peers:
                    nursery.start_soon(_redial, transport, addresses)
            self._host = host
            self._hosting.set()
            await nursery.start(listen, self._folder / HOST_SOCKET, host.answer)
            on_ready()
            await self._stop.wait()
            with trio.move_on_after(HANDOVER_TIMEOUT_S):
                await host.wait_idle()
            nursery.cancel_scope.cancel()

    async def _start_libp2p(self, stack: AsyncExitStack) -> Libp2pTransport:
        """Start libp2p, on the previous host's port if possible, so that the addresses that workers have stay valid."""
        for address in map(parse_address, self._guest.own_addresses):
            if address.relay is None:
                with suppress(LocalError):
                    return await stack.enter_async_context(self._build(address.port).run())
                break
        return await stack.enter_async_context(self._build(0).run())

    async def _run_as_guest(self, on_ready: Callable[[], None]) -> None:
        """Act as a guest until the host is gone or unreachable, or this process stops."""

        async def until_stopped(scope: trio.CancelScope) -> None:
            await self._stop.wait()
            scope.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(until_stopped, nursery.cancel_scope)
            await nursery.start(listen, self._folder / self._guest.name, self._answer_host)
            with suppress(PeerUnreachable, trio.TooSlowError):
                with trio.fail_after(ATTACH_TIMEOUT_S):
                    channel = await self._guest.attach()
                with channel:
                    on_ready()
                    nursery.start_soon(self._guest.refresh)
                    await channel.wait_closed()
            nursery.cancel_scope.cancel()

    async def _answer_host(self, channel: Channel) -> None:
        incoming = await channel.expect(Incoming)
        if (serve := self._stream_handlers.get(incoming.protocol)) is not None:
            stream = ChannelStream(channel, incoming.peer, incoming.payload)
            await serve(stream)
            await stream.close()
        elif (handler := self._handlers.get(incoming.protocol)) is not None:
            try:
                reply = HostReply(await handler(incoming.peer, incoming.payload))
            except CyxError as error:
                reply = HostReply(failure=HostFailure.of(error))
            await channel.send(reply)

    # the Transport interface

    @property
    def _delegate(self) -> Libp2pTransport | Guest:
        return self.hosted or self._guest

    def addresses(self) -> tuple[str, ...]:
        return self._delegate.addresses()

    def connected(self) -> frozenset[NodeId]:
        return self._delegate.connected()

    def learn(self, node: NodeId, addresses: Sequence[str]) -> None:
        self._delegate.learn(node, addresses)

    async def connect(self, address: str) -> NodeId:
        return await self._delegate.connect(address)

    async def disconnect(self, node: NodeId) -> None:
        await self._delegate.disconnect(node)

    async def publish(self, topic: str, data: bytes) -> None:
        await self._delegate.publish(topic, data)

    async def request(self, node: NodeId, protocol: str, payload: bytes, *, timeout_s: float) -> bytes:
        return await self._delegate.request(node, protocol, payload, timeout_s=timeout_s)

    async def open_stream(self, node: NodeId, protocol: str) -> Stream:
        return await self._delegate.open_stream(node, protocol)

    def serve(self, protocol: str, handler: RequestHandler) -> None:
        self._handlers[protocol] = handler
        if self._host is not None:
            self._host.serve(protocol, handler)

    def serve_stream(self, protocol: str, handler: StreamHandler) -> None:
        self._stream_handlers[protocol] = handler
        if self._host is not None:
            self._host.serve_stream(protocol, handler)

    @asynccontextmanager
    async def subscribe(self, topic: str, validator: GossipValidator) -> AsyncIterator[None]:
        """Subscribe to a topic while the context is open, and resubscribe whenever the host changes."""
        scope = trio.CancelScope()
        joined = trio.Event()
        self._tasks.start_soon(self._stay_subscribed, topic, validator, joined, scope)
        try:
            await joined.wait()
            yield
        finally:
            scope.cancel()

    async def _stay_subscribed(
        self, topic: str, validator: GossipValidator, joined: trio.Event, scope: trio.CancelScope
    ) -> None:
        with scope:
            while self._host is None:
                with suppress(PeerUnreachable):
                    await self._guest.listen(topic, validator, joined)
                await trio.sleep(RETRY_S)
            async with self._host.topics.subscribe(topic, validator):
                joined.set()
                await trio.sleep_forever()


async def _redial(transport: Libp2pTransport, addresses: Sequence[str]) -> None:
    for address in addresses:
        with suppress(CyxError):
            await transport.connect(address)
            return
