"""Simulation runs with jobs of the sizes of real models, on CPUs and GPUs."""

import pytest

from cyxnode.protocol.contract.draw import SIGNERS_MAX
from cyxnode.protocol.contract.pools import PROGRAM_POOLS
from cyxnode.simulation.plan import Plan
from cyxnode.simulation.profits import HONEST, JUROR, mean
from cyxnode.simulation.run import run_plan
from cyxnode.simulation.workloads import GPU_WORKLOADS, workload_request
from cyxnode.simulation.world.buyers import simulated_request

MIXED = {"peers": 8, "minutes": 1.0, "jobs": 3, "requesters": 3, "real_jobs": 1.0, "gpus": 0.625, "decoys": 0}


@pytest.mark.parametrize(("name", "step_ms"), [("resnet50", 43), ("gpt2", 170), ("lora-1b", 100), ("lora-8b", 440)])
def test_the_fees_of_a_full_jury_are_at_most_6_percent_of_half_an_hour_on_a_gpu(name, step_ms):
    """The GPU is priced at 20 CPU cores. `benchmarks/fees.py` runs the same jobs to their end."""
    price = 720 * 10**6
    job = workload_request(GPU_WORKLOADS[name], 1_800_000 // step_ms)
    assert SIGNERS_MAX * job.fee(price) <= 0.06 * price


@pytest.mark.long
def test_jobs_in_three_pools_are_paid_and_judging_them_pays():
    plan = Plan(seed=33, **MIXED)
    pools = {PROGRAM_POOLS[simulated_request(plan, number).pool].name for number in range(plan.jobs)}
    assert pools == {"float32", "bf16", "bf16-large"}
    run = run_plan(plan)
    assert not run.violations and [job.result.phase.value for job in run.jobs] == ["settled"] * 3
    assert mean(run.profits)[HONEST] > mean(run.profits)[JUROR] > 0
    assert sum(node.uploaded_mb for node in run.nodes) > 1_000 and sum(node.replayed_s for node in run.nodes) > 0
