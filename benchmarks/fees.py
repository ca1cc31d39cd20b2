"""Measures the cost of verifying a 30-minute GPU job, and whether the fee covers a juror's cost.

    python benchmarks/fees.py [--json] [--minutes 30] [--gpus 8] [--seeds 8] [NAME ...]

Each job is sold, trained, judged and paid in a simulated network of nine real nodes: GPUs at the price of 20 CPU
cores, and CPUs. With eight GPUs a jury is full and four jurors are paid; with five, three are.
Step times are estimates for an A100 from published figures; no GPU was measured.

The jurors' share is their fees divided by the buyer's payment. The cost of verification adds the worker's time for it
(the trial, rechecks, replays and probes) at the worker's rate. Jurors are taken to have another kind of GPU than the
worker. The exit code is 1 if that cost is above 6 %, or when a juror loses money. The worker's replays depend on which
steps are drawn, so the figures are means over `--seeds` runs.

A perturbed run of the trial counts as three steps. A check of a bf16 step counts as two, as between different kinds of
GPUs, and never needs the float32 reference. A seed does not fix the draws, so the mean changes by a few tenths of a
percentage point when the benchmark is repeated.

A single run can differ from the mean by a percentage point. The fees alone take nearly all of the 8B LoRA's target.
They are part of the protocol, so they do not fall when a juror computes less. Most of the rest are replays from a
checkpoint to the four drawn steps, which only more writes to the worker's disk would shorten.
"""

from __future__ import annotations

import argparse
import json
import logging
import sys
from collections.abc import Iterable, Sequence
from dataclasses import replace
from statistics import fmean

import structlog
import trio
import trio.testing
from reporting.store import changed_options, store_result

from cyxnode.protocol.contract.pools import PROGRAM_POOLS
from cyxnode.protocol.limits.shared import MICRO
from cyxnode.protocol.limits.trade import REFERENCE_MFLOP_PER_S, REFERENCE_MICRO_PER_S
from cyxnode.simulation.invariants import Auditor
from cyxnode.simulation.plan import A100, Machine, Plan
from cyxnode.simulation.profits import judging_cost
from cyxnode.simulation.workloads import GPU_WORKLOADS, workload_request
from cyxnode.simulation.world.world import REAL_BALANCE, open_world, stake_of

STEP_MS = {"resnet50": (43, 133), "gpt2": (170, 1_000), "lora-1b": (100, 620), "lora-8b": (440, 3_700)}
"""The estimated time of a step on an A100, in bf16 and in float32."""
CORE = Machine(REFERENCE_MICRO_PER_S, REFERENCE_MFLOP_PER_S, 32_000, REFERENCE_MFLOP_PER_S, disk_mb=200_000)
GPUS = 8
NODES = 9
SEEDS = 8
SHARE_MAX = 0.06
Figures = dict[str, float | str]


async def measure(name: str, minutes: float, gpus: int, seed: int) -> Figures:
    """Simulate one job from its order to its payment, and return its figures. Amounts are in CYX."""
    workload = GPU_WORKLOADS[name]
    (bf16_ms, float32_ms) = STEP_MS[name]
    speed = 1_000 * workload.step_mflop
    gpu = replace(A100, mflop_per_s=speed // float32_ms, bf16_mflop_per_s=speed // bf16_ms)
    request = workload_request(workload, round(60_000 * minutes / bf16_ms))
    async with open_world(Plan(seed=seed, real_jobs=1.0)) as world:
        for number, machine in enumerate([gpu] * gpus + [CORE] * (NODES - gpus)):
            world.peers.append(world.new_peer(f"node{number}", machine, micro_cyx=stake_of(machine)))
        buyer = world.new_peer("buyer", micro_cyx=REAL_BALANCE)
        auditor = Auditor(world, await world.ledger(buyer.key).config())
        for peer in world.peers:
            await world.start(peer)
        await world.open_requester(buyer, lambda event: None)
        await trio.sleep(5)
        assert buyer.service is not None
        outcome = await buyer.service.submit(request)
        if outcome.result is None or auditor.violations:
            raise RuntimeError(f"{name} ended as {outcome.phase.value}: {outcome.reason} {auditor.violations}")
        [(job, contract)] = auditor.contracts.items()
        balance_changes = auditor.moved[job]
        worker = next(peer for peer in world.peers if peer.node_id == contract.worker)
        jurors = [peer for peer in world.peers if peer.compute.judged]
        fees = sum(balance_changes[peer.node_id] for peer in jurors)
        payment = -balance_changes[buyer.node_id]
        extra_s = worker.compute.worked_s - request.units * worker.compute.hardware.step_s(workload.step_mflop, "bf16")
        share_per_s = gpu.rate / payment
        verification_share = fees / payment + extra_s * share_per_s
        return {
            "pool": PROGRAM_POOLS[request.pool].name,
            "price": contract.terms.price / MICRO,
            "fee": contract.terms.fee / MICRO,
            "jurors_share": fees / payment,
            "verification_share": verification_share,
            "verification_share_without_trial": verification_share - worker.compute.tried_s * share_per_s,
            "trial_share": worker.compute.tried_s * share_per_s,
            "replays_share": worker.compute.replayed_s * share_per_s,
            "checks_share": (extra_s - worker.compute.tried_s - worker.compute.replayed_s) * share_per_s,
            "claims": contract.claims,
            "juror_cost_max": max(map(judging_cost, jurors)) / MICRO,
            "juror_profit_min": min(balance_changes[peer.node_id] - judging_cost(peer) for peer in jurors) / MICRO,
            "replayed_share": worker.compute.replayed_s / (60 * minutes),
            "uploaded_mb": worker.compute.uplink.sent_mb,
        }


def summarize(runs: Sequence[Figures]) -> Figures:
    """Return the means of one job's runs, with the worst juror of all, and the range of the verification's cost."""
    values = {key: [float(run[key]) for run in runs] for key in runs[0] if key != "pool"}
    return {
        "pool": runs[0]["pool"],
        **{key: fmean(sample) for key, sample in values.items()},
        "juror_cost_max": max(values["juror_cost_max"]),
        "juror_profit_min": min(values["juror_profit_min"]),
        "verification_share_min": min(values["verification_share"]),
        "verification_share_max": max(values["verification_share"]),
    }


def measure_all(names: Iterable[str], minutes: float, gpus: int, seeds: int = SEEDS) -> dict[str, Figures]:
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.CRITICAL))

    def run(name: str, seed: int) -> Figures:
        return trio.run(measure, name, minutes, gpus, seed, clock=trio.testing.MockClock(autojump_threshold=0))

    return {name: summarize([run(name, seed) for seed in range(1, seeds + 1)]) for name in names}


def meets_targets(figures: dict[str, Figures]) -> bool:
    return all(
        float(job_figures["verification_share"]) <= SHARE_MAX and float(job_figures["juror_profit_min"]) >= 0
        for job_figures in figures.values()
    )


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"of {', '.join(STEP_MS)}; all by default")
    parser.add_argument("--minutes", type=float, default=30.0)
    parser.add_argument("--gpus", type=int, default=GPUS)
    parser.add_argument("--seeds", type=int, default=SEEDS)
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    if unknown_names := set(options.names) - STEP_MS.keys():
        parser.error(f"unknown jobs: {', '.join(sorted(unknown_names))}")
    if options.seeds < 1:
        parser.error("--seeds must be at least 1")
    figures = measure_all(options.names or STEP_MS, options.minutes, options.gpus, options.seeds)
    store_result("fees", figures, **changed_options(parser, options, "minutes", "gpus"))
    if options.json:
        print(json.dumps(figures))
    for name, job in {} if options.json else figures.items():
        print(
            f"{name:9} {job['pool']:11} price {job['price']:6.1f}  fee {job['fee']:5.2f}  a juror's cost "
            f"{job['juror_cost_max']:5.2f}  jurors' share {job['jurors_share']:5.1%}  "
            f"verification {job['verification_share']:5.1%}  trial {job['trial_share']:5.1%}  "
            f"replays {job['replayed_share']:5.1%}  upload {job['uploaded_mb']:6,.0f} MB"
        )
    return int(not meets_targets(figures))


if __name__ == "__main__":
    sys.exit(main())
