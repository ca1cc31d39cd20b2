"""Simulation runs whose peers reach the chain through a faulty RPC endpoint."""

import pytest

from cyxnode.simulation.plan import Plan
from cyxnode.simulation.run import run_plan
from cyxnode.simulation.world import rpc

pytestmark = pytest.mark.slow


@pytest.fixture
def endpoints(monkeypatch):
    """The endpoints that the test's simulation runs create."""
    instances = []
    real = rpc.PublicEndpoint

    def record(*arguments):
        instances.append(real(*arguments))
        return instances[-1]

    monkeypatch.setattr(rpc, "PublicEndpoint", record)
    return instances


@pytest.mark.long
def test_every_job_is_paid_behind_an_endpoint_with_every_fault(endpoints):
    endpoint = "all,restarts=60,version-1=0.5"
    run = run_plan(Plan(seed=1, peers=5, minutes=1.0, jobs=3, steps=400, requesters=2, endpoint=endpoint))
    assert not run.violations
    assert [job.error or job.result.phase.value for job in run.jobs] == ["settled"] * 3
    stats = endpoints[0].stats
    assert min(stats.lagging_answers, stats.dropped_transactions, stats.version_1_transactions, stats.restarts) > 0
    assert stats.rate_limited == 0


def test_the_fault_profiles_include_the_endpoint_and_a_seed_repeats_it(endpoints):
    plan = Plan(seed=2, peers=4, minutes=0.2, jobs=1, steps=100, requesters=1, decoys=0, faults="default")
    first = run_plan(plan)
    second = run_plan(plan)
    assert first.trace.events == second.trace.events
    assert endpoints[0].stats == endpoints[1].stats
    assert endpoints[0].stats.lagging_answers > 0
