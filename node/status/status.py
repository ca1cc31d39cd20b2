"""What the dashboard and `cyxnode status` show. `cyxnode status --json` prints a Status as it is declared here.

Money is micro-CYX and lamports, times are Unix milliseconds, and what is not known is None. Texts may come from peers.
Some of these are stored in the earnings record, so a new field needs a default.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Literal

from msgspec import UNSET, Struct, UnsetType
from msgspec.structs import astuple

from ...client.network.roster import DeviceRow
from ...client.record.activity import JobActivity
from ...client.record.states import JobState
from ...client.requester.queue import ProviderQueue
from ...protocol.evidence.verification import Verification
from ...protocol.loss_curve import LossCurve
from ...scheduler.buyer.log.phases import Outcome

OPEN_STATUSES = ("running", "verifying", "waiting")  # of a worked job whose contract is not known to be closed
MemberState = Literal["online", "busy", "paused", "missing", "incompatible", "unknown"]
"""An incompatible member runs an unsuitable release. The state is unknown if this machine reaches no peer."""
ChartPoint = tuple[int, float | None, float | None]  # a step, and a metric on its batch and on the validation set


class Amounts(Struct, frozen=True):
    """A key's income and costs over some period.

    `earned_micro_cyx` is the sum of work, inference, judging and undated income. Losses, shares and fees are not
    subtracted from it.
    """

    earned_micro_cyx: int = 0
    work_micro_cyx: int = 0  # training and prediction jobs
    inference_micro_cyx: int = 0  # served tokens
    judging_micro_cyx: int = 0
    undated_micro_cyx: int = 0  # work and inference that only the program's lifetime counter knows of
    lost_micro_cyx: int = 0  # deposits, and the slashing of earlier releases
    slashed_micro_cyx: int = 0  # the former name of `lost_micro_cyx`
    shares_micro_cyx: int = 0  # what its claims paid to jurors and the treasury, also from the stake above their price
    fee_lamports: int = 0  # transaction fees
    refund_lamports: int = 0  # what buyers paid towards those fees, up to release 0.4.0

    def __add__(self, other: Amounts) -> Amounts:
        return Amounts(*(a + b for a, b in zip(astuple(self), astuple(other), strict=True)))


class EarningsDay(Struct, frozen=True):
    day: str  # as 2026-01-31
    amounts: Amounts


class Earnings(Struct, frozen=True, kw_only=True):
    """Earnings in total and by day. `complete` means that they explain the escrow balance and stake exactly."""

    lifetime: Amounts = Amounts()
    today: Amounts = Amounts()
    days: tuple[EarningsDay, ...] = ()  # the oldest first
    unread_transactions: int = 0
    complete: bool = True

    @property
    def caveat(self) -> str:
        """A note on what these figures lack, or '' if they are complete."""
        if self.unread_transactions:
            return f"{self.unread_transactions} transactions are still to be read from the chain."
        if self.complete:
            return ""
        return (
            "The RPC endpoint no longer has all transactions of this key. Work from that time is counted without a "
            "date; judging, losses and fees from that time cannot be recovered."
        )


def total(earnings: Iterable[Earnings]) -> Earnings:
    """Return the combined earnings of several nodes."""
    nodes = list(earnings)
    days = dict[str, Amounts]()
    for day in (day for node in nodes for day in node.days):
        days[day.day] = days.get(day.day, Amounts()) + day.amounts
    return Earnings(
        lifetime=sum((node.lifetime for node in nodes), Amounts()),
        today=sum((node.today for node in nodes), Amounts()),
        days=tuple(EarningsDay(day, amounts) for day, amounts in sorted(days.items())),
        unread_transactions=sum(node.unread_transactions for node in nodes),
        complete=all(node.complete for node in nodes),
    )


class Balances(Struct, frozen=True, kw_only=True):
    read_at_ms: int = 0
    wallet_micro_cyx: int = 0
    wallet_lamports: int = 0
    escrow_micro_cyx: int = 0
    stake_micro_cyx: int = 0
    free_stake_micro_cyx: int = 0
    at_risk_micro_cyx: int = 0


class ClaimRow(Struct, frozen=True, kw_only=True):
    """A claim that is not approved yet."""

    number: int
    units: int
    jurors: int  # 0 until they are selected
    deposit_micro_cyx: int


class JobRow(Struct, frozen=True, kw_only=True):
    """A job that an identity bought, worked on or judged. `name` is the buyer's own, and never reaches a worker."""

    job_id: str
    role: Literal["bought", "worked", "judged"]
    identity: str = ""
    name: str = ""
    what: str = ""  # a short description, such as "training of 100 steps"
    kind: str = ""
    job_state: JobState | None = None  # of a bought job, and of a worked one that its node's queue lists
    outcome: Outcome | None = None  # of a bought job
    status: str = ""
    active: bool = False
    reason: str = ""
    waits_for: str = ""  # while it is open
    activity: JobActivity | None = None  # what an open job is doing, if that is known
    verification: Verification | None = None  # of a bought job
    peer: str = ""  # the worker of a bought job, else its buyer
    started_at_ms: int = 0
    ended_at_ms: int | None = None
    progress: float | None = None  # from 0 to 1
    price_micro_cyx: int | None = None
    cost_micro_cyx: int | None = None
    locked_micro_cyx: int = 0
    earned_micro_cyx: int | None = None  # so far, less `lost_micro_cyx`; it can be negative
    lost_micro_cyx: int = 0
    units: int | None = None  # of the contract
    paid_units: int | None = None
    claim: ClaimRow | None = None  # known while the node runs
    metrics: dict[str, float] = {}
    curve: LossCurve = ()
    charts: dict[str, tuple[ChartPoint, ...]] = {}  # the metrics besides the loss, by name
    events: tuple[tuple[int, str], ...] = ()
    number: int = 0  # of a bought job in its journal. It stays when the id changes.


class OpenContract(Struct, frozen=True, kw_only=True):
    """The live state of a contract, which a running worker adds to its `JobRow`."""

    status: Literal["running", "verifying", "waiting"]
    reason: str = ""  # why the node is not computing
    waits_for: str = ""
    paid_units: int = 0
    claim: ClaimRow | None = None


class SlotRow(Struct, frozen=True, kw_only=True):
    """A GPU, or a group of CPU cores. Memory is VRAM for a GPU, else RAM."""

    id: str
    kind: str
    name: str
    jobs: tuple[str, ...] = ()
    paused: str = ""  # why it takes no jobs
    utilization: float | None = None  # from 0 to 1
    memory_used_bytes: int | None = None
    memory_total_bytes: int | None = None
    temperature_celsius: float | None = None
    power_watts: float | None = None
    gflops: float | None = None  # in float32, as bids assume it


class Diagnosis(Struct, frozen=True):
    """A reason why a node gets no work, or something else that its owner should know."""

    code: str
    text: str
    fix: str = ""


class KeptResultRow(Struct, frozen=True, kw_only=True):
    """A paid result that its buyer has yet to fetch. `home` is the buyer's name in the member list, if it has one."""

    job_id: str
    buyer: str
    home: str = ""
    size_bytes: int


class KeptResultsReport(Struct, frozen=True):
    """The results that a node keeps for their buyers. `largest` lists only some if there are many."""

    count: int = 0
    size_bytes: int = 0
    largest: tuple[KeptResultRow, ...] = ()


class NodeReport(Struct, frozen=True, kw_only=True):
    """The live state that a running node reports about itself."""

    node: str
    state: Literal["working", "idle", "paused", "judging"]
    version: str = ""
    started_at_ms: int = 0
    peers: int = 0
    addresses: tuple[str, ...] = ()
    rate_micro_cyx_per_s: int = 0
    slots: tuple[SlotRow, ...] = ()
    utilization_history: dict[str, tuple[float, ...]] = {}  # by slot, in steps of `history_step_s`, the oldest first
    history_step_s: float = 0.0
    open_jobs: tuple[str, ...] = ()
    contracts: dict[str, OpenContract] = {}  # of those jobs, by id
    kept_results: KeptResultsReport = KeptResultsReport()
    judging: int = 0
    bids: dict[str, int] = {}  # announcements since the start, by what became of them
    findings: tuple[Diagnosis, ...] = ()


class IdentityStatus(Struct, frozen=True, kw_only=True):
    """A folder of the home with its key. `running` is None unless it is a node that runs."""

    name: str
    address: str
    is_node: bool
    running: NodeReport | None = None
    balances: Balances | None = None
    earnings: Earnings | None = None
    findings: tuple[Diagnosis, ...] = ()
    scripts_from: tuple[str, ...] = ()  # the homes whose scripts its owner allows


class Spending(Struct, frozen=True):
    """The total cost of the bought jobs that are still in the journals."""

    jobs: int = 0
    cost_micro_cyx: int = 0
    today_micro_cyx: int = 0  # for jobs that ended today
    locked_micro_cyx: int = 0
    unknown_jobs: int = 0  # jobs whose cost is unknown and missing from the sums

    def __add__(self, other: Spending) -> Spending:
        return Spending(*(a + b for a, b in zip(astuple(self), astuple(other), strict=True)))


class MemberRow(Struct, frozen=True, kw_only=True):
    """A provider of the network. It chose its `name` itself, so only `node` and `short_id` tell two of them apart.
    `devices` is empty for a registered juror that this home has never heard."""

    node: str
    short_id: str
    name: str
    state: MemberState
    last_seen_ms: int
    juror: bool  # whether it is in a juror registry
    judge_only: bool
    devices: tuple[DeviceRow, ...]
    release: str = ""  # its version of cyxnode; empty if unknown


class WaitingJob(Struct, frozen=True, kw_only=True):
    """An open job of this home. `nodes` are the members on which it depends right now."""

    job_id: str
    role: str
    name: str
    status: str
    waits_for: str
    nodes: tuple[str, ...] = ()
    fix: str = ""


class NetworkStatus(Struct, frozen=True, kw_only=True):
    """What `cyxnode network status --json` prints. The codes of `problems` are chain, bootstrap, no_network and
    settings."""

    name: str = ""
    checked_at_ms: int | None = None  # None until the first survey has ended
    problems: tuple[Diagnosis, ...] = ()
    warnings: tuple[Diagnosis, ...] = ()  # Unlike problems, these do not mean that the network is down.
    members: tuple[MemberRow, ...] = ()
    jobs: tuple[WaitingJob, ...] = ()
    queues: tuple[ProviderQueue, ...] = ()  # Empty on a network without a member list.


class Status(Struct, frozen=True, kw_only=True):
    """The status report of a home.

    `jobs` lists the active jobs and then the newest of each role. `more_jobs` says that there are older ones.
    """

    at_ms: int
    home: str = ""
    identities: tuple[IdentityStatus, ...] = ()
    earnings: Earnings = Earnings()
    spending: Spending = Spending()
    jobs: tuple[JobRow, ...] = ()
    more_jobs: bool = False
    shows_prices: bool = True  # false in a group, whose members see amounts only on request
    notes: tuple[str, ...] = ()
    fixes: dict[str, str] | UnsetType = UNSET  # by the text of each note that names one
    gateway: str = ""  # the identity of the gateway that serves this page, if one does
    network: NetworkStatus | None = None  # in the dashboard only
    outages: tuple[str, ...] = ()  # what is down, each in a few words
    live: bool = False  # nothing is down, and the network was checked a moment ago
