"""What happens in a world, decided before it begins: a pure function of the seed.

A Plan is what the user asks for; `schedule` turns it into a list of happenings. Dropping happenings from the list
leaves a valid, smaller world, which is what makes a failure shrinkable.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from random import Random

from .geography import REGIONS

IDEAL_ENDPOINT = "none"  # calls go straight to the cluster, which is final at once


@dataclass(frozen=True, slots=True)
class FaultProfile:
    """Rates of trouble. Shares are of messages or of nodes; rates of crashes, pauses and churn
    are per node and hour, those of splits per hour. `endpoint` is how the chain's RPC endpoint behaves
    (`ledger.endpoint.behavior`)."""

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
MFLOP_PER_STEP = 250
MBIT = 125_000  # bytes a second
WARM_UP_S = 5.0  # virtual seconds before the first job and the first fault


@dataclass(frozen=True, slots=True)
class Plan:
    """A world. `cheaters` is a share of nodes and of requesters, spread over the kinds in `cheats` (all kinds when
    empty). `haste` multiplies the rates of crashes, pauses, departures, splits and RPC restarts, for short worlds.
    `real_jobs` is the share of jobs with the sizes of real models, and `gpus` the share of nodes with a GPU.
    `endpoint` replaces that of the fault profile. `prompt_jobs` is the share of jobs that are answers to prompts, and
    `absent` the share of nodes that vanish once, while they are registered as jurors. `interruptions` is the
    share of jobs whose buyer or worker sleeps, detaches or restarts, `long_jobs` the share that has several
    instalments, and `nights` the share of nodes that are switched off for a night."""

    seed: int
    peers: int = 12
    minutes: float = 5.0
    jobs: int = 8
    requesters: int = 4
    faults: str = "none"
    cheaters: float = 0.0
    cheats: tuple[str, ...] = ()
    haste: float = 1.0
    decoys: int = 8  # for so many jobs the treasury orders one whose work is false; 0: none
    drop: tuple[int, ...] = ()  # numbers of happenings left out: set by the shrinker
    real_jobs: float = 0.0
    gpus: float = 0.0
    endpoint: str | None = None
    prompt_jobs: float = 0.0
    absent: float = 0.0
    interruptions: float = 0.0
    long_jobs: float = 0.0
    nights: float = 0.0

    @property
    def prompt_share(self) -> float:
        """Of all jobs. A world that names a cheat on token prices has such jobs even if it did not ask for them."""
        return self.prompt_jobs or (1.0 if set(self.cheats) & set(TOKEN_CHEATS) else 0.0)

    @property
    def endpoint_behavior(self) -> str:
        """How the chain's RPC endpoint behaves in this world."""
        return PROFILES[self.faults].endpoint if self.endpoint is None else self.endpoint

    @property
    def gpu_nodes(self) -> int:
        """The first so many nodes have one."""
        return round(self.peers * self.gpus)

    def command(self) -> str:
        """The one command that plays this world again."""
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
        if self.long_jobs:
            parts.append(f"--long-jobs {self.long_jobs * 100:g}%")
        if self.nights:
            parts.append(f"--nights {self.nights * 100:g}%")
        if self.endpoint is not None:
            parts.append(f"--endpoint {self.endpoint}")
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
    """A node stands still for `pause_s`, as a laptop does whose lid is shut: its connections stay and carry nothing."""

    node: int
    pause_s: float


@dataclass(frozen=True, slots=True)
class NodeLeaves:
    """A node is told to stop, and comes back minutes later."""

    node: int


@dataclass(frozen=True, slots=True)
class JurorVanishes:
    """A node is switched off once it has no contract, and stays registered: it is drawn, and never comes."""

    node: int


@dataclass(frozen=True, slots=True)
class NightFalls:
    """A node is shut down or loses power, and stays off for longer than any timeout."""

    node: int
    is_clean: bool


@dataclass(frozen=True, slots=True)
class NetworkSplits:
    """The nodes of `regions` lose the rest of the world for `heal_s`."""

    regions: tuple[str, ...]
    heal_s: float


What = JobArrives | NodeCrashes | NodePauses | NodeLeaves | JurorVanishes | NightFalls | NetworkSplits


@dataclass(frozen=True, slots=True)
class Happening:
    """Something that happens at a virtual second."""

    number: int
    at_s: float
    what: What


def schedule(plan: Plan) -> list[Happening]:
    """All happenings of a plan in the order of time.

    Each job and each node draws its own fate, so a plan with fewer of them has the same happenings, less those; and a
    shorter one has the same troubles up to its end.
    """
    rng = Random(f"{plan.seed}/schedule")
    profile = PROFILES[plan.faults]
    end_s = plan.minutes * 60
    drawn: list[tuple[float, What]] = []
    for number in range(plan.jobs):
        at_s = WARM_UP_S + rng.random() * max(1.0, end_s - WARM_UP_S)
        drawn.append((at_s, JobArrives(number, number % max(1, plan.requesters))))
    for node in range(plan.peers):
        rng = Random(f"{plan.seed}/fate/{node}")
        leaves = next(_times(rng, profile.leaves_per_hour * plan.haste, end_s), None)
        if leaves is not None:
            drawn.append((leaves, NodeLeaves(node)))
        for at_s in _times(rng, profile.crashes_per_hour * plan.haste, end_s):
            drawn.append((at_s, NodeCrashes(node, 1.0 + rng.expovariate(1 / 20))))
        rng = Random(f"{plan.seed}/pauses/{node}")
        for at_s in _times(rng, profile.pauses_per_hour * plan.haste, end_s):
            drawn.append((at_s, NodePauses(node, 2.0 + rng.expovariate(1 / 10))))
        rng = Random(f"{plan.seed}/absent/{node}")
        if rng.random() < plan.absent:
            drawn.append((WARM_UP_S + rng.random() * end_s / 2, JurorVanishes(node)))
        rng = Random(f"{plan.seed}/night/{node}")
        if rng.random() < plan.nights:
            drawn.append((WARM_UP_S + rng.random() * end_s, NightFalls(node, rng.random() < 0.5)))
    rng = Random(f"{plan.seed}/splits")
    for at_s in _times(rng, profile.splits_per_hour * plan.haste, end_s):
        away = tuple(sorted(rng.sample(REGIONS, rng.randint(1, 3))))
        drawn.append((at_s, NetworkSplits(away, 5.0 + rng.expovariate(1 / 20))))
    drawn.sort(key=lambda one: one[0])
    happenings = [Happening(number, at_s, what) for number, (at_s, what) in enumerate(drawn)]
    return [one for one in happenings if one.number not in plan.drop]


def _times(rng: Random, per_hour: float, end_s: float) -> Iterator[float]:
    """Moments of a Poisson process, after the warm-up and before the end."""
    at_s = WARM_UP_S
    while per_hour and (at_s := at_s + rng.expovariate(per_hour) * 3600) < end_s:
        yield at_s


@dataclass(frozen=True, slots=True)
class Machine:
    """What a node is: what it asks for a second (micro-CYX), how fast it is, how large, and how well connected."""

    rate: int
    mflop_per_s: int
    memory_mb: int
    bf16_mflop_per_s: int = 0  # 0: float32 alone
    gpu: bool = False
    disk_mb: int = 1_000
    uplink_bytes_per_s: int = 20 * MBIT
    downlink_bytes_per_s: int = 1_000 * MBIT


A100 = Machine(
    rate=400_000, mflop_per_s=1_000_000, memory_mb=40_000, bf16_mflop_per_s=6_000_000, gpu=True, disk_mb=1_000_000,
    uplink_bytes_per_s=1_000 * MBIT,
)  # fmt: skip
"""A data-centre GPU at the price of 20 CPU cores. Its throughputs are estimates from published step times."""


def machine(plan: Plan, number: int) -> Machine:
    """The machine of peer `number`. Where there are GPUs, the node after the last one, the treasury's, has one too."""
    rng = Random(f"{plan.seed}/machine/{number}")
    cpu = Machine(rng.randint(10_000, 60_000), rng.choice((2_500, 5_000, 10_000)), rng.choice((8_000, 32_000, 64_000)))
    if number < plan.gpu_nodes or (plan.gpu_nodes and number >= plan.peers):
        speed = rng.choice((0.5, 1.0, 2.0))  # of an A100's; the price follows it, give or take a quarter
        return replace(
            A100, rate=round(A100.rate * speed * rng.uniform(0.75, 1.25)), mflop_per_s=round(A100.mflop_per_s * speed),
            bf16_mflop_per_s=round(A100.bf16_mflop_per_s * speed), memory_mb=80_000 if speed > 1 else 40_000,
            disk_mb=rng.choice((100_000, 1_000_000)), uplink_bytes_per_s=rng.choice((100, 1_000)) * MBIT,
        )  # fmt: skip
    if not plan.real_jobs:
        return cpu
    return replace(
        cpu, bf16_mflop_per_s=round(cpu.mflop_per_s * rng.choice((0.5, 1.0, 2.0))),
        disk_mb=rng.choice((20_000, 200_000)), uplink_bytes_per_s=rng.choice((10, 40, 100, 1_000)) * MBIT,
        downlink_bytes_per_s=200 * MBIT,
    )  # fmt: skip


def job_steps(plan: Plan, number: int) -> int:
    """Training steps of job `number`: 20 to 120 seconds on a node of 5,000 MFLOP/s; a long one 4 to 8 minutes."""
    is_long = Random(f"{plan.seed}/long/{number}").random() < plan.long_jobs
    return Random(f"{plan.seed}/steps/{number}").randint(*((240, 480) if is_long else (20, 120))) * 20


@dataclass(frozen=True, slots=True)
class Location:
    """Where a participant is, how slow its links are (a factor), and how wrong its clock."""

    region: str
    slow: float
    skew_ms: int


def place(plan: Plan, name: str) -> Location:
    """The place of a participant follows from the seed and its name alone."""
    profile = PROFILES[plan.faults]
    rng = Random(f"{plan.seed}/{name}")
    region = rng.choice(REGIONS)
    slow = profile.slow_factor if rng.random() < profile.slow_share else 1.0
    return Location(region, slow, rng.randint(-profile.skew_ms, profile.skew_ms))


def smaller(plan: Plan, **changes: object) -> Plan:
    """The plan with some fields changed, for the shrinker."""
    return replace(plan, **changes)  # type: ignore[arg-type]
