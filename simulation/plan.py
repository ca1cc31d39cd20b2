"""The plan of a simulation, and the events and machines that are derived from its seed.

A Plan holds the user's settings, and `schedule` turns it into a list of events. Any subset of these events is also a
valid simulation, which allows a failing run to be shrunk.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from dataclasses import dataclass, replace
from random import Random
from typing import Literal, get_args

from .geography import REGIONS

IDEAL_ENDPOINT = "none"
"""The endpoint setting with which peers call the chain directly and transactions are final immediately."""


@dataclass(frozen=True, slots=True)
class FaultProfile:
    """The rates of injected faults.

    `loss` is a share of messages and `slow_share` a share of nodes. Crashes, pauses and departures are counted per node
    and hour, and network partitions per hour. `endpoint` describes the chain's RPC endpoint (see
    `ledger.endpoint.behavior`).
    """

    loss: float = 0.0
    jitter: float = 0.1
    slow_share: float = 0.0
    slow_factor: float = 8.0
    skew_ms: int = 0
    crashes_per_hour: float = 0.0
    pauses_per_hour: float = 0.0
    leaves_per_hour: float = 0.0
    splits_per_hour: float = 0.0
    endpoint: str = IDEAL_ENDPOINT


PROFILES = {
    "none": FaultProfile(),
    "default": FaultProfile(
        loss=0.01,
        jitter=0.3,
        slow_share=0.05,
        skew_ms=2_000,
        crashes_per_hour=0.3,
        pauses_per_hour=0.3,
        leaves_per_hour=0.2,
        splits_per_hour=2.0,
        endpoint="public,restarts=1800",
    ),
    "harsh": FaultProfile(
        loss=0.05,
        jitter=1.0,
        slow_share=0.2,
        skew_ms=10_000,
        crashes_per_hour=2.0,
        pauses_per_hour=2.0,
        leaves_per_hour=1.0,
        splits_per_hour=10.0,
        endpoint="public,lag=0.5,drops=0.4,restarts=360",
    ),
}
TOKEN_CHEATS = ("overcharger", "padder")
PEERS_MIN = 4  # A worker and the minimum jury of an open network.
MFLOP_PER_STEP = 250
MBIT = 125_000  # One Mbit/s in bytes per second.
WARM_UP_S = 5.0  # virtual seconds before the first job and the first fault
MachineFaultKind = Literal["slowdown", "killed process", "device error", "held memory", "full disk"]
MACHINE_FAULTS: tuple[MachineFaultKind, ...] = get_args(MachineFaultKind)
MACHINE_FAULT_S = (10.0, 300.0)
LAST_JOB_S = 120.0  # Machines and the founder may still fail this long after the last job has arrived.


@dataclass(frozen=True, slots=True)
class Plan:
    """The settings of one simulation run."""

    seed: int
    peers: int = 12
    minutes: float = 5.0
    jobs: int = 8
    requesters: int = 4
    faults: str = "none"
    cheaters: float = 0.0
    """The share of nodes and of buyers that cheat."""
    cheats: tuple[str, ...] = ()
    """The strategies that are distributed among the cheaters. Empty means all strategies."""
    haste: float = 1.0
    """A multiplier for the rates of crashes, pauses, departures, partitions and RPC restarts, useful in short runs."""
    decoys: int = 8
    """The treasury orders one decoy per this many jobs. 0 disables decoys."""
    drop: tuple[int, ...] = ()
    """The numbers of the scheduled events to leave out. The shrinker sets this."""
    real_jobs: float = 0.0
    """The share of jobs that have the size of a real model."""
    gpus: float = 0.0
    """The share of nodes that have a GPU."""
    endpoint: str | None = None
    """Overrides the RPC endpoint behaviour of the fault profile."""
    prompt_jobs: float = 0.0
    """The share of jobs that are inference jobs."""
    absent: float = 0.0
    """The share of nodes that go offline once while they are registered as jurors."""
    interruptions: float = 0.0
    """The share of jobs whose buyer or worker is suspended, detaches or restarts."""
    long_jobs: float = 0.0
    """The share of jobs that have several instalments."""
    nights: float = 0.0
    """The share of nodes that are switched off for a night."""
    private: bool = False
    """Whether this is a private network, with a member list, a faucet and no minimum jury."""
    removals: float = 0.0
    """The share of a private network's nodes whose home is removed, and then tries to stay connected."""
    accepts: float = 0.0
    """The share of a private network's jobs whose buyer uses `job accept` when jurors are missing or refuse."""
    steps: int = 0
    """The number of steps of every job, or 0 to derive it from the seed."""
    unattended: float = 0.0
    """The share of a private network's jobs whose buyer stays away, while owners pause, kill and evict."""
    machine_faults: float = 0.0
    """The share of a private network's nodes that have a flawed device, and suffer each of MACHINE_FAULTS once."""
    founder_sleeps: bool = False
    """Whether the PC with a private network's chain and bootstrap node is switched off for a night."""
    cancellations: int = 0
    """The number of further jobs, which a second process cancels while their followers are suspended or killed."""
    price_rule: str | None = None
    """The path of a Python file that sets the providers' prices."""
    rule_share: float | None = None
    """The share of nodes that follow `price_rule`. None means all of them."""

    @property
    def prompt_share(self) -> float:
        """The effective share of inference jobs.

        It defaults to 1 if the plan names a strategy that overbills tokens.
        """
        return self.prompt_jobs or (1.0 if set(self.cheats) & set(TOKEN_CHEATS) else 0.0)

    @property
    def endpoint_behavior(self) -> str:
        """How the chain's RPC endpoint behaves in this world."""
        if self.endpoint is not None:
            return self.endpoint
        return IDEAL_ENDPOINT if self.private else PROFILES[self.faults].endpoint

    @property
    def gpu_nodes(self) -> int:
        """The number of nodes with a GPU. They are the first nodes of the world."""
        return round(self.peers * self.gpus)

    def command(self) -> str:
        """Return the command line that reproduces this run."""
        parts = [
            f"cyxnode sim run --seed {self.seed} --peers {self.peers} --minutes {self.minutes:g} --jobs {self.jobs}",
            f"--buyers {self.requesters} --faults {self.faults} --fault-rate {self.haste:g}",
            f"--cheaters {self.cheaters * 100:g}% --decoys {self.decoys}",
        ]
        if self.real_jobs or self.gpus:
            parts.append(f"--real-jobs {self.real_jobs * 100:g}% --gpus {self.gpus * 100:g}%")
        if self.prompt_jobs:
            parts.append(f"--prompt-jobs {self.prompt_jobs * 100:g}%")
        if self.absent:
            parts.append(f"--absent {self.absent * 100:g}%")
        if self.interruptions:
            parts.append(f"--interruptions {self.interruptions * 100:g}%")
        if self.cancellations:
            parts.append(f"--cancellations {self.cancellations}")
        if self.long_jobs:
            parts.append(f"--long-jobs {self.long_jobs * 100:g}%")
        if self.nights:
            parts.append(f"--nights {self.nights * 100:g}%")
        if self.private:
            parts.append(f"--private --removals {self.removals * 100:g}% --accepts {self.accepts * 100:g}%")
        if self.unattended:
            parts.append(f"--unattended {self.unattended * 100:g}%")
        if self.machine_faults:
            parts.append(f"--machine-faults {self.machine_faults * 100:g}%")
        if self.founder_sleeps:
            parts.append("--founder-sleeps")
        if self.steps:
            parts.append(f"--steps {self.steps}")
        if self.endpoint is not None:
            parts.append(f"--endpoint {self.endpoint}")
        if self.price_rule is not None:
            parts.append(f"--price-rule {shlex.quote(self.price_rule)}")
        if self.rule_share is not None:
            parts.append(f"--rule-share {self.rule_share * 100:g}%")
        parts += [f"--cheat {name}" for name in self.cheats]
        parts += [f"--drop {number}" for number in self.drop]
        return " ".join(parts)


@dataclass(frozen=True, slots=True)
class JobArrives:
    """A requester submits its next job."""

    number: int
    requester: int


@dataclass(frozen=True, slots=True)
class NodeCrashes:
    """A node loses power, and comes back with its journal after `down_s`."""

    node: int
    down_s: float


@dataclass(frozen=True, slots=True)
class NodePauses:
    """A node is suspended for `pause_s`, like a closed laptop. Its connections stay open but carry no data."""

    node: int
    pause_s: float


@dataclass(frozen=True, slots=True)
class NodeLeaves:
    """A node shuts down cleanly and restarts a few minutes later."""

    node: int


@dataclass(frozen=True, slots=True)
class JurorVanishes:
    """A node goes offline once it has no contract. It stays registered, so it is still selected for juries."""

    node: int


@dataclass(frozen=True, slots=True)
class NightFalls:
    """A node is shut down or loses power, and stays off for longer than any timeout."""

    node: int
    is_clean: bool


@dataclass(frozen=True, slots=True)
class NetworkSplits:
    """The nodes in `regions` are partitioned from all others for `heal_s`."""

    regions: tuple[str, ...]
    heal_s: float


@dataclass(frozen=True, slots=True)
class HomeIsRemoved:
    """The founder removes a node's home, whose nodes keep running for a while."""

    node: int


@dataclass(frozen=True, slots=True)
class StrangerArrives:
    """A peer without an invite dials every member."""


@dataclass(frozen=True, slots=True)
class MachineFails:
    """A node's device or disk has a temporary fault, while the node keeps running."""

    node: int
    kind: MachineFaultKind
    lasts_s: float


@dataclass(frozen=True, slots=True)
class FounderSleeps:
    """The chain and the bootstrap node stop for longer than any timeout."""


EventKind = (
    JobArrives
    | NodeCrashes
    | NodePauses
    | NodeLeaves
    | JurorVanishes
    | NightFalls
    | NetworkSplits
    | HomeIsRemoved
    | StrangerArrives
    | MachineFails
    | FounderSleeps
)


@dataclass(frozen=True, slots=True)
class ScheduledEvent:
    """An event of the schedule, with its number and its virtual time in seconds."""

    number: int
    at_s: float
    what: EventKind


def schedule(plan: Plan) -> list[ScheduledEvent]:
    """Return the events of a plan in chronological order.

    Jobs and nodes draw their events independently. Removing jobs or nodes from a plan therefore leaves the other events
    unchanged, and shortening a plan keeps the faults up to its new end.
    """
    rng = Random(f"{plan.seed}/schedule")
    profile = PROFILES[plan.faults]
    end_s = plan.minutes * 60
    timeline: list[tuple[float, EventKind]] = []
    for number in range(plan.jobs):
        at_s = WARM_UP_S + rng.random() * max(1.0, end_s - WARM_UP_S)
        timeline.append((at_s, JobArrives(number, number % max(1, plan.requesters))))
    for node in range(plan.peers):
        rng = Random(f"{plan.seed}/fate/{node}")
        leaves_at_s = next(_times(rng, profile.leaves_per_hour * plan.haste, end_s), None)
        if leaves_at_s is not None:
            timeline.append((leaves_at_s, NodeLeaves(node)))
        for at_s in _times(rng, profile.crashes_per_hour * plan.haste, end_s):
            timeline.append((at_s, NodeCrashes(node, 1.0 + rng.expovariate(1 / 20))))
        rng = Random(f"{plan.seed}/pauses/{node}")
        for at_s in _times(rng, profile.pauses_per_hour * plan.haste, end_s):
            timeline.append((at_s, NodePauses(node, 2.0 + rng.expovariate(1 / 10))))
        rng = Random(f"{plan.seed}/absent/{node}")
        if rng.random() < plan.absent:
            timeline.append((WARM_UP_S + rng.random() * end_s / 2, JurorVanishes(node)))
        rng = Random(f"{plan.seed}/night/{node}")
        if rng.random() < plan.nights:
            timeline.append((WARM_UP_S + rng.random() * end_s, NightFalls(node, rng.random() < 0.5)))
        rng = Random(f"{plan.seed}/removal/{node}")
        if rng.random() < plan.removals:
            timeline.append((WARM_UP_S + rng.random() * end_s, HomeIsRemoved(node)))
        rng = Random(f"{plan.seed}/machine faults/{node}")
        for kind in MACHINE_FAULTS if has_faulty_machine(plan, node) else ():
            at_s = rng.uniform(WARM_UP_S, end_s + LAST_JOB_S)
            timeline.append((at_s, MachineFails(node, kind, rng.uniform(*MACHINE_FAULT_S))))
    if plan.founder_sleeps:
        timeline.append((Random(f"{plan.seed}/founder").uniform(WARM_UP_S, end_s + LAST_JOB_S), FounderSleeps()))
    if plan.removals:
        timeline.append((WARM_UP_S + Random(f"{plan.seed}/stranger").random() * end_s, StrangerArrives()))
    rng = Random(f"{plan.seed}/splits")
    for at_s in _times(rng, profile.splits_per_hour * plan.haste, end_s):
        regions = tuple(sorted(rng.sample(REGIONS, rng.randint(1, 3))))
        timeline.append((at_s, NetworkSplits(regions, 5.0 + rng.expovariate(1 / 20))))
    timeline.sort(key=lambda entry: entry[0])
    events = [ScheduledEvent(number, at_s, event) for number, (at_s, event) in enumerate(timeline)]
    return [entry for entry in events if entry.number not in plan.drop]


def rule_followers(plan: Plan) -> list[int]:
    """Return the numbers of the nodes that follow the price rule. A larger share only adds nodes."""
    if plan.price_rule is None:
        return []
    share = 1.0 if plan.rule_share is None else plan.rule_share
    nodes = sorted(range(plan.peers), key=lambda node: Random(f"{plan.seed}/rule/{node}").random())
    return nodes[: max(1, round(plan.peers * share))] if share else []


def has_faulty_machine(plan: Plan, node: int) -> bool:
    return Random(f"{plan.seed}/faulty/{node}").random() < plan.machine_faults


def _times(rng: Random, per_hour: float, end_s: float) -> Iterator[float]:
    """Yield the arrival times of a Poisson process between the warm-up and `end_s`."""
    at_s = WARM_UP_S
    while per_hour and (at_s := at_s + rng.expovariate(per_hour) * 3600) < end_s:
        yield at_s


@dataclass(frozen=True, slots=True)
class Machine:
    """A simulated node's hardware and bandwidth, and its `rate` in micro-CYX per second."""

    rate: int
    mflop_per_s: int
    memory_mb: int
    bf16_mflop_per_s: int = 0  # 0 if the machine supports only float32.
    gpu: bool = False
    disk_mb: int = 1_000
    uplink_bytes_per_s: int = 20 * MBIT
    downlink_bytes_per_s: int = 1_000 * MBIT


A100 = Machine(
    rate=400_000,
    mflop_per_s=1_000_000,
    memory_mb=40_000,
    bf16_mflop_per_s=6_000_000,
    gpu=True,
    disk_mb=1_000_000,
    uplink_bytes_per_s=1_000 * MBIT,
)
"""A data-centre GPU at the price of 20 CPU cores. Its throughputs are estimates from published step times."""


def machine(plan: Plan, number: int) -> Machine:
    """Return the machine of peer `number`. If the plan has GPUs, the treasury's additional node gets one too."""
    rng = Random(f"{plan.seed}/machine/{number}")
    cpu = Machine(rng.randint(10_000, 60_000), rng.choice((2_500, 5_000, 10_000)), rng.choice((8_000, 32_000, 64_000)))
    if number < plan.gpu_nodes or (plan.gpu_nodes and number >= plan.peers):
        speed = rng.choice((0.5, 1.0, 2.0))  # Relative to an A100. The price is proportional, within 25 %.
        return replace(
            A100,
            rate=round(A100.rate * speed * rng.uniform(0.75, 1.25)),
            mflop_per_s=round(A100.mflop_per_s * speed),
            bf16_mflop_per_s=round(A100.bf16_mflop_per_s * speed),
            memory_mb=80_000 if speed > 1 else 40_000,
            disk_mb=rng.choice((100_000, 1_000_000)),
            uplink_bytes_per_s=rng.choice((100, 1_000)) * MBIT,
        )
    if not plan.real_jobs:
        return cpu
    return replace(
        cpu,
        bf16_mflop_per_s=round(cpu.mflop_per_s * rng.choice((0.5, 1.0, 2.0))),
        disk_mb=rng.choice((20_000, 200_000)),
        uplink_bytes_per_s=rng.choice((10, 40, 100, 1_000)) * MBIT,
        downlink_bytes_per_s=200 * MBIT,
    )


def job_steps(plan: Plan, number: int) -> int:
    """Return the step count of job `number`: 20 to 120 seconds at 5,000 MFLOP/s, or 4 to 8 minutes for a long job."""
    if plan.steps:
        return plan.steps
    is_long = Random(f"{plan.seed}/long/{number}").random() < plan.long_jobs
    return Random(f"{plan.seed}/steps/{number}").randint(*((240, 480) if is_long else (20, 120))) * 20


@dataclass(frozen=True, slots=True)
class Location:
    """A peer's region, the factor by which its links are slowed, and its clock skew."""

    region: str
    slow: float
    skew_ms: int


def place(plan: Plan, name: str) -> Location:
    """Return a peer's location, which is derived from the seed and the peer's name."""
    profile = PROFILES[plan.faults]
    rng = Random(f"{plan.seed}/{name}")
    region = rng.choice(REGIONS)
    slow = profile.slow_factor if rng.random() < profile.slow_share else 1.0
    return Location(region, slow, rng.randint(-profile.skew_ms, profile.skew_ms))
