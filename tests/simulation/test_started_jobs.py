"""A group's started jobs end despite all faults, and the simulator notices when a worker mishandles one."""

from dataclasses import replace

import pytest

from cyxnode.executor.inprocess.device import Device
from cyxnode.protocol.errors import LocalError
from cyxnode.simulation.finishing import STARTED_JOBS_END
from cyxnode.simulation.plan import MACHINE_FAULTS, Plan
from cyxnode.simulation.run import run_plan

pytestmark = pytest.mark.long

ONE_JOB = Plan(seed=1, private=True, peers=1, minutes=0.1, jobs=1, steps=3_000, requesters=1, decoys=0)


def test_a_verified_job_ends_despite_every_fault():
    run = run_plan(replace(ONE_JOB, peers=2, machine_faults=1.0, founder_sleeps=True))
    assert run.violations == []
    assert {*MACHINE_FAULTS, "founder off"} <= {kind for _, kind, _ in run.trace.events}
    assert [(outcome.cause, outcome.is_verified) for outcome in run.outcomes] == [("", True)]


def test_a_worker_that_blames_the_order_for_its_own_fault_is_found(monkeypatch):
    async def load(device, process, memory_mb):
        raise LocalError("out of memory")

    monkeypatch.setattr(Device, "load", load)
    [violation] = run_plan(ONE_JOB).violations
    assert violation.number == STARTED_JOBS_END
    assert "it stopped after 0 of 3000 units" in violation.text
