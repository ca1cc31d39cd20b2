"""`python -m cyxnode.extensions.ray.driver ADDRESS`: the only process of a node that imports Ray.

Its standard input is the node's control socket (`control.py`). It decides nothing. When the node closes the socket or
dies, the driver exits, and Ray then ends the actors that it owns.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
import os
import socket
import sys
import threading
import time
from contextlib import suppress
from typing import Any

import msgspec
import ray
from ray._private.state import available_resources_per_node
from ray.exceptions import RayError
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from ...protocol.causes import cause_of
from ...protocol.errors import first_error
from . import actor
from .control import AgentFailed, ConnectFailed, DriverCommand, DriverEvent, MachineList, OpenAgentStream, StartAgent
from .limits import CONTROL_MAX_BYTES, HEARTBEAT_S, SCHEDULING_MAX_S
from .reservation import ClusterMachine, RayResources

CALLS_MAX = 10_000  # concurrent calls per actor; each stream needs two


class RayDriver:
    def __init__(self, control: socket.socket) -> None:
        control.setblocking(True)
        self._control = control
        self._actors = dict[str, Any]()
        self._stream_ids = itertools.count()

    def watch_cluster(self, address: str) -> None:
        """Join the cluster and report its machines forever. Run this in a thread: it blocks if the head is silent."""
        try:
            ray.init(address, log_to_driver=False, logging_level=logging.ERROR)
            ray.cloudpickle.register_pickle_by_value(actor)
            while True:
                self._report(MachineList(_live_machines()))
                time.sleep(HEARTBEAT_S)
        except Exception as error:  # Ray raises many kinds; the node shows the text and starts a new driver
            self.exit(error)

    def exit(self, error: BaseException) -> None:
        """Report `error` and exit immediately, since other threads are blocked on Ray and on the node."""
        with suppress(OSError):
            self._report(ConnectFailed(cause_of(error, 400)))
        os._exit(1)

    async def serve(self) -> None:
        """Execute the node's commands until it closes the control socket."""
        async with asyncio.TaskGroup() as tasks:
            while True:
                raw, files, _, _ = await asyncio.to_thread(socket.recv_fds, self._control, CONTROL_MAX_BYTES, 1)
                if not raw:
                    os._exit(0)
                tasks.create_task(self._execute(msgspec.msgpack.decode(raw, type=DriverCommand), files[0]))

    async def _execute(self, command: DriverCommand, file: int) -> None:
        sock = socket.socket(fileno=file)
        reader, writer = await asyncio.open_unix_connection(sock=sock, limit=actor.TRANSFER_BYTES)
        try:
            if isinstance(command, StartAgent):
                self._report(AgentFailed(command.machine, await self._run_agent(command, reader, writer)))
            elif isinstance(command, OpenAgentStream) and command.machine in self._actors:
                with suppress(RayError):
                    await self._relay(self._actors[command.machine], reader, writer)
        finally:
            writer.close()

    async def _run_agent(self, start: StartAgent, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> str:
        """Start an agent, relay its first stream, and return the reason why it ended."""
        actor_class = ray.remote(actor.CyxnodeMachine).options(
            num_cpus=start.resources.cpus,
            num_gpus=start.resources.gpus,
            memory=start.resources.memory_bytes,
            max_concurrency=CALLS_MAX,
            enable_task_events=False,
            scheduling_strategy=NodeAffinitySchedulingStrategy(start.machine, soft=False),
        )
        handle: Any = actor_class.remote()
        try:
            await asyncio.wait_for(handle.scheduled.remote(), SCHEDULING_MAX_S)
            if await handle.start.remote(start.arguments):
                self._actors[start.machine] = handle
                await self._relay(handle, reader, writer)
            reason: str = await asyncio.wait_for(handle.last_error.remote(), SCHEDULING_MAX_S)
            if "No module named" in reason:
                return f"{reason} (fix: install the node's version of cyxnode for the Python that runs Ray there)"
            return reason or "its agent process has exited"
        except TimeoutError:
            return "Ray did not run the actor in time"
        except RayError as error:
            return f"its Ray actor has died ({type(error).__name__})"
        finally:
            if self._actors.get(start.machine) is handle:
                del self._actors[start.machine]
            threading.Thread(target=ray.kill, args=(handle,), daemon=True).start()  # it blocks without a head

    async def _relay(self, handle: Any, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Carry bytes both ways until one side closes. One call per direction is under way, which keeps the order and
        bounds the memory; what arrives meanwhile goes with the next call."""
        stream = next(self._stream_ids)

        async def to_agent() -> None:
            with suppress(OSError):
                while data := await reader.read(actor.TRANSFER_BYTES):
                    await handle.send.remote(stream, data)

        async def to_node() -> None:
            with suppress(OSError):
                while data := await handle.receive.remote(stream):
                    await writer.drain()
                    writer.write(data)

        await handle.open.remote(stream)
        directions = [asyncio.create_task(to_agent()), asyncio.create_task(to_node())]
        await asyncio.wait(directions, return_when=asyncio.FIRST_COMPLETED)
        for direction in directions:
            direction.cancel()
        handle.close.remote(stream)
        for outcome in await asyncio.gather(*directions, return_exceptions=True):
            if isinstance(outcome, Exception):
                raise outcome

    def _report(self, event: DriverEvent) -> None:
        self._control.send(msgspec.msgpack.encode(event))


def _live_machines() -> tuple[ClusterMachine, ...]:
    free = available_resources_per_node()
    return tuple(
        ClusterMachine(
            node["NodeID"],
            node["NodeManagerHostname"],
            _resources(node["Resources"]),
            _resources(free[node["NodeID"]]),
        )
        for node in ray.nodes()
        if node["Alive"] and node["NodeID"] in free
    )


def _resources(amounts: dict[str, float]) -> RayResources:
    return RayResources(amounts.get("CPU", 0), amounts.get("GPU", 0), int(amounts.get("memory", 0)))


def main(address: str) -> None:
    driver = RayDriver(socket.socket(fileno=0))
    threading.Thread(target=driver.watch_cluster, args=(address,), daemon=True).start()
    try:
        asyncio.new_event_loop().run_until_complete(driver.serve())
    except BaseException as error:
        driver.exit(first_error(error))


if __name__ == "__main__":
    main(sys.argv[1])
