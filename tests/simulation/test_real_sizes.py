"""Worlds with jobs of the sizes of real models, on CPUs and GPUs."""

from dataclasses import replace

import pytest

from cyxnode.protocol.contract.draw import JURORS_MIN
from cyxnode.protocol.contract.pools import PROGRAM_POOLS
from cyxnode.simulation.plan import Plan
from cyxnode.simulation.profits import HONEST, JUROR, mean
from cyxnode.simulation.run import run_plan
from cyxnode.simulation.workloads import GPU_WORKLOADS, workload_wish
from cyxnode.simulation.world.desk import simulated_wish

MIXED = {"peers": 8, "minutes": 1.0, "jobs": 3, "requesters": 3, "real_jobs": 1.0, "gpus": 0.625, "decoys": 0}


@pytest.mark.parametrize(("name", "step_ms"), [("resnet50", 43), ("gpt2", 170), ("lora-1b", 100), ("lora-8b", 440)])
def test_jurors_get_less_than_a_tenth_of_half_an_hour_on_a_gpu(name, step_ms):
    """At the price of 20 CPU cores. `benchmarks/fees.py` plays the same jobs to their end."""
    price, job = 720 * 10**6, workload_wish(GPU_WORKLOADS[name], 1_800_000 // step_ms)
    assert JURORS_MIN * replace(job, going_price=price).fee < price // 10


@pytest.mark.slow
def test_jobs_in_three_pools_are_paid_and_judging_them_pays():
    plan = Plan(seed=33, **MIXED)
    pools = {PROGRAM_POOLS[simulated_wish(plan, number).pool].name for number in range(plan.jobs)}
    assert pools == {"float32", "bf16", "bf16-large"}
    run = run_plan(plan)
    assert not run.violations and [job.result.phase.value for job in run.jobs] == ["settled"] * 3
    assert mean(run.profits)[HONEST] > mean(run.profits)[JUROR] > 0
    assert sum(node.uploaded_mb for node in run.nodes) > 1_000 and sum(node.replayed_s for node in run.nodes) > 0


@pytest.mark.long
@pytest.mark.parametrize("cheat", ["cheap-arithmetic", "jumper"])
def test_a_cheating_worker_loses_money_on_jobs_of_real_sizes(cheat):
    run = run_plan(Plan(seed=17, **MIXED | {"peers": 10, "gpus": 0.7, "cheaters": 0.2, "cheats": (cheat,)}))
    earned = [node.earned_micro_cyx for node in run.nodes if node.cheat and node.worked_s]
    assert not run.violations and earned and max(earned) < 0 < mean(run.profits)[HONEST]
