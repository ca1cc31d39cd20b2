"""The simulated machine lives in virtual time and needs no torch. Its judging is tested among real parties."""

from __future__ import annotations

import subprocess
import sys

import trio
from trio.testing import MockClock

from cyxnode.executor.inprocess.hash_chain import Misbehavior, broken_data
from cyxnode.executor.inprocess.simulated import SimulatedCompute, simulated_order
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.order import continued, decode_order, encode_order
from cyxnode.protocol.ports.compute import BatchDone, ClaimStatus, Order
from cyxnode.protocol.tree import STATE
from support.harness.patience import HANG_S
from support.processes.worker_processes import ignore
from support.training.process_claims import KEY, shown_by, task_of


def order(units: int, batches: int = 1, data: bytes = b"") -> Order:
    spec, blobs = simulated_order(units, data=data, batches=batches)
    return Order(encode_order(spec), blobs)


async def test_units_take_virtual_seconds(autojump_clock: MockClock) -> None:
    reports: list[tuple[float, int]] = []

    async def emit(event: BatchDone) -> None:
        if isinstance(event, BatchDone):
            reports.append((round(trio.current_time() - began), event.step))

    began = trio.current_time()
    async with SimulatedCompute(unit_s=10.0).work(order(20, batches=3)) as session:
        done = await session.work(emit)
    assert done.units == 20 and not done.ended
    assert reports == [(30 * step, step) for step in (4, 8, 12, 16, 20)]


async def test_bad_data_ends_the_job_as_the_orders_fault(autojump_clock: MockClock) -> None:
    async def emit(event: BatchDone) -> None: ...

    async with SimulatedCompute().work(order(20, data=broken_data(7))) as session:
        done = await session.work(emit)
    assert done.units == 6 and done.fault


async def test_instalments_give_the_uncut_result_and_jurors_have_the_workers_probe(autojump_clock: MockClock) -> None:
    compute = SimulatedCompute()
    rest = order(20)
    async with compute.work(rest) as session:
        whole = await session.work(ignore)
    for units in 8, 0:
        async with compute.work(rest) as session:
            done = await session.work(ignore, units)
            task = task_of(rest, done)
            found = await compute.judge(rest, task, done.result, shown_by(session))
            assert found.status is ClaimStatus.VALID and (found.probe,) == await session.probes(task.drawn[0], [KEY])
            state = b"".join([(await session.copy(done.units, part)).parts[part] for part in STATE])
        if units:
            spec = continued(decode_order(rest.encoded), units, cid_of(state))
            rest = Order(encode_order(spec), {**rest.blobs, cid_of(state): state})
    assert (done.result, len(state)) == (whole.result, sum(found.state_sizes))


async def test_a_recheck_finds_faulty_hardware_but_not_deliberate_cheating(autojump_clock: MockClock) -> None:
    for faulty in False, True:
        async with SimulatedCompute(lies=Misbehavior(frozenset({3}), faulty_hardware=faulty)).work(order(5)) as session:
            await session.work(ignore)
            assert (await session.recheck([2, 4]), bool(await session.recheck([3]))) == ("", faulty)


def test_it_imports_no_torch() -> None:
    script = "import sys, cyxnode.executor.inprocess.simulated; sys.exit('torch' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", script], check=False, timeout=HANG_S).returncode == 0
