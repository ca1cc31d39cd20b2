"""Jurors in real worker processes fetch only what they need, and accept honest work from different hardware."""

from __future__ import annotations

import os
from collections.abc import Collection
from pathlib import Path

import pytest
import torch
from torch import Tensor, nn

from cyxnode.executor.data.columns import Columns
from cyxnode.executor.device.determinism import CpuSettings
from cyxnode.executor.sandbox.runner import ProcessRunner
from cyxnode.ledger.journal import MemoryJournal
from cyxnode.p2p.store.store import memory_store
from cyxnode.protocol.envelope.cid import CHUNK_BYTES, chunks_in
from cyxnode.protocol.order import as_judged, encode_order
from cyxnode.protocol.ports.compute import BatchDone, ClaimStatus, Order, WorkDone
from cyxnode.protocol.ports.machine import Blob, BlobFile
from cyxnode.scheduler.worker.training.drawn_states import DrawnStates, discard_drawn_states, drawn_parts
from cyxnode.simulation.world.clock import VirtualClock
from support.processes.worker_processes import ignore, runner_without_leaks
from support.serving.fork_server import on_fork_server
from support.training.process_claims import shown_by, task_of
from support.training.training_orders import TRAIN, examples, make_order, posted

pytestmark = pytest.mark.slow


@on_fork_server
async def test_one_process_stops_half_way_and_another_judges_it(fork_server) -> None:
    order = posted(epochs=1_000)
    runner = fork_server.runner()
    async with runner.work(order) as work:

        async def stop(event: BatchDone) -> None:
            work.stop()

        done = await work.work(stop)
        assert 0 < done.units < 8_000 and done.ended == "stopped"
        task = task_of(order, done)
        assert await work.recheck(task.drawn) == ""
        found = await runner.judge(order, task, done.result, shown_by(work))
        assert found.status is ClaimStatus.VALID and found.probe
        assert (found.probe,) == await work.probes(task.drawn[0], [task.probe_key])


@on_fork_server
async def test_a_state_above_64_mb_crosses_the_pipes_in_pieces_and_is_judged_on_slices(
    fork_server, tmp_path: Path
) -> None:
    def large() -> nn.Module:
        return nn.Sequential(
            nn.Flatten(), nn.Linear(16, 2_400), nn.Tanh(), nn.Linear(2_400, 2_400), nn.Linear(2_400, 3)
        )

    train_order, blobs = make_order(large, epochs=1, learning_rate=1e-4)
    order = Order(encode_order(train_order), blobs)
    fetched = []
    runner = fork_server.runner(scratch=tmp_path / "scratch")
    async with runner.work(order) as work:

        async def show(*query):
            revealed_state = await shown_by(work)(*query)
            fetched.extend(map(len, revealed_state.parts.values()))
            return revealed_state

        done = await work.work(ignore)
        assert isinstance(done.result, memoryview), "a view of a file, not bytes in the node's memory"
        task = task_of(order, done)
        assert (await runner.judge(order, task, done.result, show)).status is ClaimStatus.VALID
    state_bytes = 3 * len(done.result)
    assert state_bytes > 64e6 and state_bytes < sum(fetched) < 1.7 * state_bytes
    assert not list((tmp_path / "scratch").iterdir())


@pytest.mark.long
@on_fork_server
async def test_a_juror_needs_nothing_but_the_stored_copies_of_the_drawn_states(fork_server, tmp_path):
    """The juror verifies slices, which the node opens itself after the worker's process has ended."""

    def large():
        return nn.Sequential(
            nn.Flatten(), nn.Linear(16, 2_400), nn.ReLU(), nn.Linear(2_400, 2_400), nn.Linear(2_400, 3)
        )

    train_order, blobs = make_order(large, train=examples(16, 5), epochs=1, learning_rate=1e-4)
    order = Order(encode_order(train_order), blobs)
    clock = VirtualClock()
    sliced = []
    store = memory_store(10**9, clock)
    journal = MemoryJournal()
    job = bytes(32)
    runner = fork_server.runner(scratch=tmp_path / "scratch")
    async with runner.work(order) as work:
        done = await work.work(ignore)
        task = task_of(order, done)
        copies = DrawnStates(journal, store, job, bytes(32))
        room = store.room()
        await copies.save(drawn_parts(task.drawn, done.units), work.copy, clock.unix_ms() + 10**9)

    async def show(leaf, parts, slices=b""):
        sliced.append(bool(slices))
        return await shown_by(copies)(leaf, parts, slices)

    assert (await runner.judge(order, task, done.result, show)).status is ClaimStatus.VALID and any(sliced)
    discard_drawn_states(journal, store, job)
    assert store.room() == room


@on_fork_server
async def test_a_juror_fetches_only_the_examples_that_it_needs(fork_server, tmp_path: Path) -> None:
    order, blobs = make_order(train=examples(100_000, 5), epochs=1)
    data = blobs[order.train]
    place = tmp_path / "part"
    here = set[int]()
    place.touch()
    os.truncate(place, len(data))

    async def bring(chunks: Collection[int]) -> None:
        assert not here & set(chunks), "nothing is asked for twice"
        here.update(chunks)
        with place.open("r+b") as file:
            for chunk in chunks:
                file.seek(chunk * CHUNK_BYTES)
                file.write(data[chunk * CHUNK_BYTES : (chunk + 1) * CHUNK_BYTES])

    await bring([0])
    here.clear()  # the header is there, and the juror does not know what else
    whole = Order(encode_order(order), blobs)
    needed: dict[str, Blob] = {cid: blobs[cid] for cid in as_judged(order).blobs}
    partial_order = Order(whole.encoded, {**needed, order.train: BlobFile(place, len(data), bring)})
    runner = fork_server.runner()
    async with runner.work(whole) as work:
        done = await work.repeat(2)
        task = task_of(whole, done)
        assert (await runner.judge(partial_order, task, done.result, shown_by(work))).status is ClaimStatus.VALID
    assert 0 < len(here) < chunks_in(len(data))


class Overflowing(nn.Module):
    """A model whose cosh gives 2e38 in one implementation and infinity in the other, for an input of 1."""

    def __init__(self) -> None:
        super().__init__()
        self.head = nn.Linear(16, 3)

    def forward(self, x: Tensor) -> Tensor:
        found: Tensor = self.head(1e-38 * torch.cosh(88 + x.flatten(1)))
        return found


def trapped() -> Order:
    """Return an order in which one of 64 examples gives a hardware-dependent result."""
    x = TRAIN["x"] / 4
    x[-1] = 1
    held_out = Columns({"x": x[:20], "y": TRAIN["y"][:20]}, as_tuple=True)
    return posted(make=Overflowing, train=Columns({"x": x, "y": TRAIN["y"]}, as_tuple=True), validation=held_out)


@on_fork_server
async def test_hardware_dependent_results_are_not_rejected(fork_server) -> None:
    order = trapped()

    async def train_and_verify(worker: ProcessRunner, juror: ProcessRunner, unit: int) -> WorkDone:
        """Train, and have the juror verify `unit`, or the last unit if it is 0."""
        async with worker.work(order) as work:
            done = await work.work(ignore)
            task = task_of(order, done, drawn=(unit or done.units,))
            found = await juror.judge(order, task, done.result, shown_by(work))
            assert found.status is ClaimStatus.VALID, found.reason
            return done

    ours = fork_server.runner()
    async with runner_without_leaks(arithmetic=CpuSettings().other) as other:
        failing = await train_and_verify(ours, other, 0)
        assert failing.fault
        assert (await train_and_verify(other, ours, failing.units + 1)).units == 24
