"""The seeded nodes and jobs that both the auction and the central matcher get."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property
from itertools import accumulate
from random import Random

from cyxnode.protocol.limits.shared import MICRO
from cyxnode.scheduler.buyer.request import JobRequest
from cyxnode.simulation.plan import MFLOP_PER_STEP, Machine, Plan, machine
from cyxnode.simulation.world.buyers import simulated_request

STEPS = 1_200  # A minute on a node of the reference speed.
BUDGET = 20 * MICRO  # Above the price of every node.
BURST_S = 1.0


@dataclass(frozen=True)
class Scenario:
    """A market in which `jobs` arrive at random and fill `load` of the nodes' throughput.

    With a `burst`, they instead arrive in groups of that size within BURST_S, each job from another buyer, and the
    groups are `burst_interval_s` apart. All jobs have one size, so the mean price depends only on the chosen nodes.
    """

    nodes: int
    jobs: int
    buyers: int
    load: float = 0.0
    burst: int = 0
    burst_interval_s: float = 0.0
    seed: int = 0
    has_liars: bool = False  # Whether a tenth of the keys bid falsely or late. The providers stay the same.

    @cached_property
    def plan(self) -> Plan:
        return Plan(seed=self.seed, peers=self.nodes, requesters=self.buyers, steps=STEPS, decoys=0)

    @cached_property
    def machines(self) -> list[Machine]:
        return [machine(self.plan, index) for index in range(self.nodes)]

    @property
    def jobs_per_s(self) -> float:
        return self.load * sum(node.mflop_per_s for node in self.machines) / (STEPS * MFLOP_PER_STEP)

    def request(self, number: int) -> JobRequest:
        return simulated_request(self.plan, number).with_terms(budget=BUDGET)

    def arrivals_s(self) -> list[float]:
        """Return the times at which the jobs are submitted, in order."""
        rng = Random(f"{self.seed}/arrivals")
        if not self.burst:
            return list(accumulate(rng.expovariate(self.jobs_per_s) for _ in range(self.jobs)))
        return sorted(
            number // self.burst * self.burst_interval_s + BURST_S * rng.random() for number in range(self.jobs)
        )

    def earlier_arrivals_s(self, duration_s: float) -> list[float]:
        """Return the negative times of the jobs that bring the market into its steady state."""
        rng = Random(f"{self.seed}/earlier arrivals")
        return sorted(-duration_s * rng.random() for _ in range(round(duration_s * self.jobs_per_s)))


@dataclass(frozen=True)
class SoldJob:
    """A job that has started. `price` is that of the work in micro-CYX, and the times count from the submission."""

    price: int
    wait_s: float
    award_s: float  # Until the worker has heard that the job is its own.
