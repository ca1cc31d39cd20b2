"""A node and the agents of its machines, with real workers. Plain sockets stand where Ray carries the bytes."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from contextlib import asynccontextmanager, suppress
from dataclasses import replace

import pytest
import trio

from cyxnode.executor.local_slots import SlotPlan, open_local_slots
from cyxnode.extensions.ray.agent import MachineAgent
from cyxnode.extensions.ray.agent_process import agent_arguments
from cyxnode.extensions.ray.blob_cache import BlobCache
from cyxnode.extensions.ray.cluster_slots import ClusterSlots
from cyxnode.extensions.ray.machine_link import MachineLink
from cyxnode.protocol.envelope.cid import CHUNK_BYTES
from cyxnode.protocol.errors import RemoteError, SlotLost
from cyxnode.protocol.order import as_judged, decode_order
from cyxnode.protocol.ports.compute import ClaimStatus, Order
from cyxnode.protocol.ports.machine import BlobFile
from cyxnode.protocol.slots import Placement
from support.harness.patience import until
from support.training.process_claims import shown_by, task_of
from support.training.training_orders import examples, posted

JOB = b"j" * 32


async def run_machine(slots, folder, host, task_status):
    """Gives the socket that an actor would hold; closing it is the actor's death."""
    actor, control = socket.socketpair(type=socket.SOCK_SEQPACKET)

    async def connect():
        ours, theirs = socket.socketpair()
        with theirs, suppress(OSError):
            socket.send_fds(actor, [b"s"], [theirs.fileno()])
        return ours

    link = MachineLink(host, connect, slots.update, folder / "node")
    plan = SlotPlan("cpu", scratch=folder / host)
    with actor, control:
        async with open_local_slots(plan) as (own, _), trio.open_nursery() as nursery:
            nursery.start_soon(MachineAgent(own, plan.scratch, BlobCache(folder / f"{host}-blobs")).serve, control)
            nursery.start_soon(link.run, await connect())
            await until(lambda: f"{host}/cpu0" in slots.runners)
            task_status.started(actor)


@asynccontextmanager
async def cluster(folder):
    async with open_local_slots(SlotPlan("cpu", scratch=folder / "node")) as (_, (local,)):
        slots = ClusterSlots(local)
        async with trio.open_nursery() as nursery:
            yield slots, {host: await nursery.start(run_machine, slots, folder, host) for host in "ab"}
            nursery.cancel_scope.cancel()


def partial_data(order, path):
    """Return an order with a juror's partial dataset, and the set of requested chunks."""
    train_order = decode_order(order.encoded)
    fetched_chunks = set()
    data = order.blobs[train_order.train]
    path.write_bytes(data[:CHUNK_BYTES])
    os.truncate(path, len(data))

    async def bring(chunks):
        fetched_chunks.update(chunks)
        with path.open("r+b") as file:
            for start in (chunk * CHUNK_BYTES for chunk in chunks):
                os.pwrite(file.fileno(), data[start : start + CHUNK_BYTES], start)

    blobs = {cid: order.blobs[cid] for cid in as_judged(train_order).blobs}
    return Order(order.encoded, blobs | {train_order.train: BlobFile(path, len(data), bring)}), fetched_chunks


@pytest.mark.slow
async def test_a_job_moves_with_its_checkpoints_and_reveals_states_without_any_machine(tmp_path, monkeypatch):
    monkeypatch.setattr("cyxnode.extensions.ray.mirror.MIRROR_PAUSE_MIN_S", 0)
    order = replace(posted(train=examples(40_000, 5), epochs=1), job=JOB)
    steps = []

    def on(slot):
        return replace(order, placement=Placement((slot,), fingerprint))

    async def stop_at_a_checkpoint(event):
        steps.append(event.step)
        if event.checkpoint is not None:
            work.stop()

    async with cluster(tmp_path) as (slots, actors):
        assert [(slot.name, slot.host) for slot in slots.slots] == [("a/cpu0", "a"), ("b/cpu0", "b")]
        fingerprint = slots.slots[0].fingerprint
        with pytest.raises(RemoteError, match="the order cannot be read"):
            async with slots.work(replace(on("a/cpu0"), encoded=b"no order", job=b"")) as work:
                await work.attempt()
        with pytest.raises(SlotLost, match="machine a is lost"):
            async with slots.work(on("a/cpu0")) as work:
                assert not (await work.attempt()).objection
                first = await work.work(stop_at_a_checkpoint)
                await until(lambda: work._mirror._steps and max(work._mirror._steps) == first.units)
                task = task_of(order, first)
                for juror in ("a/cpu0", "b/cpu0"):  # The first has a cached copy, which could be another buyer's.
                    partial_order, fetched_chunks = partial_data(order, tmp_path / "part")
                    finding = await slots.runners[juror].judge(partial_order, task, first.result, shown_by(work))
                    assert finding.status is ClaimStatus.VALID and fetched_chunks
                assert await work.recheck(task.drawn[:1]) == ""
                assert finding.probe and (finding.probe,) == await work.probes(task.drawn[0], [task.probe_key])
                actors["a"].close()
                await work.repeat(first.units)
        assert list(slots.runners) == ["b/cpu0"]

        steps.clear()
        async with slots.work(on("b/cpu0")) as work:
            done = await work.work(stop_at_a_checkpoint)
            assert steps[0] == first.units > 0
        actors["b"].close()
        await until(lambda: not slots.runners)
        assert [slot.failure for slot in slots.slots] == ["no machine of the Ray cluster is usable"]
        async with slots.work(on("ray")) as work:
            assert (await work.repeat(done.units)).root == done.root
        with pytest.raises(SlotLost):
            async with slots.work(replace(order, placement=Placement(("ray",), b"a GPU"))):
                pass
        slots.discard_checkpoints(lambda job: job == JOB)
        assert not list((tmp_path / "node").iterdir())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("changed", "environment", "reason"),
    [
        ({3: "0.0.1"}, {}, "the node has 0.0.1 (fix: install the same version"),
        ({4: "1.13.0"}, {}, "it has torch"),
        ({}, {"PATH": "/nowhere"}, "bwrap is not installed"),
    ],
)
def test_a_machine_that_cannot_be_used_says_why(tmp_path, changed, environment, reason):
    arguments = dict(enumerate(agent_arguments(SlotPlan("cpu", sandbox="bubblewrap")))) | changed
    actor, control = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with actor, control:
        env = os.environ | {"TMPDIR": str(tmp_path)} | environment
        result = subprocess.run(
            [sys.executable, *arguments.values()], stdin=control, capture_output=True, env=env
        ).stderr
    assert reason in result.decode().splitlines()[-1]
    assert not list(tmp_path.glob("*/run-*"))
