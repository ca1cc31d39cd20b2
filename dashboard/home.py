"""Gathers the Status of a home: from its files, from its running nodes, and from the chain. Each may be missing."""

from __future__ import annotations

import math
import shlex
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from pathlib import Path

import structlog
import trio
from msgspec.structs import replace

from ..client.config import load_config
from ..client.network.membership import current_rpc
from ..client.profile import DEFAULT_RPC, load_key, program_id
from ..ledger.client.http import open_http_rpc
from ..ledger.client.ledger import LedgerClient
from ..protocol.envelope.identity import KeyPair
from ..protocol.errors import CyxError
from ..protocol.units import NodeId, base58
from ..scheduler.wire.supervision import plain_nursery
from .bought import BoughtJobs
from .diagnosis import outages
from .earnings import EarningsSync, blocking, now_ms
from .limits import CHAIN_TIMEOUT_S, IDENTITIES_MAX, JOBS_SHOWN, SYNC_INTERVAL_S
from .network import NetworkWatcher
from .record import RECORD_FILE, EarningsAccount, EarningsRecord
from .running import ask_node, node_url
from .status import OPEN_STATUSES, Diagnosis, IdentityStatus, JobRow, NodeReport, Spending, Status, total

log = structlog.get_logger()


@dataclass(slots=True)
class _Identity:
    folder: Path
    bought: BoughtJobs
    chain_error: str = ""
    last_rpc: str = field(default="", repr=False)

    @property
    def record(self) -> EarningsRecord:
        return EarningsRecord(self.folder)

    def owner(self, account: EarningsAccount | None) -> NodeId:
        """A node that ran with --key has no key in its folder."""
        return NodeId(account.owner if account is not None else load_key(self.folder / "key.json").node_id)


@dataclass(slots=True)
class HomeReader:
    """`rpc` and `program` override those that each identity last used. `own` is the node of this process, by its name.
    With a `nursery`, the chain is read in the background for as long as somebody asks for the status.

    It signs nothing and sends no transaction. It only writes the earnings records of identities that are not running.
    """

    home: Path
    nursery: trio.Nursery | None = None
    rpc: str | None = field(default=None, repr=False)
    program: str | None = None
    own: dict[str, Callable[[], Awaitable[NodeReport]]] = field(default_factory=dict)
    network: NetworkWatcher | None = None
    _known: dict[str, _Identity] = field(default_factory=dict)
    _lock: trio.Lock = field(default_factory=trio.Lock)
    _chain_due_s: float = -math.inf

    async def status(self, limit: int = JOBS_SHOWN) -> Status:
        """With `limit` past jobs of each role. It never waits for the chain; what cannot be read becomes a note."""
        async with self._lock:
            identities, notes = await blocking(self._identities)
            reports = await self._reports(identities)
            found, open_jobs = await blocking(self._gather, identities, reports, limit, notes)
        if self.nursery is not None and trio.current_time() >= self._chain_due_s:
            self._chain_due_s = math.inf
            self.nursery.start_soon(self._read_in_background)
        return self.with_network(found, open_jobs)

    def with_network(self, found: Status, open_jobs: list[JobRow]) -> Status:
        """Adds the network, and what is down."""
        if (watcher := self.network) is None:
            return replace(found, outages=outages(found.identities, ()))
        watcher.last_rpc = next((one.last_rpc for one in self._known.values() if one.last_rpc), "")
        running = (one.running for one in found.identities if one.running is not None)
        watcher.own_addresses = tuple(address for node in running for address in node.addresses[:1])
        if self.nursery is not None:
            watcher.keep_watching(self.nursery)
        network = watcher.status(open_jobs)
        stopped = {one.address for one in found.identities if one.is_node and one.running is None}  # peers lag behind
        members = tuple(replace(one, state="missing") if one.node in stopped else one for one in network.members)
        network, down = replace(network, members=members), outages(found.identities, network.problems)
        return replace(found, network=network, outages=down, live=watcher.is_fresh and not down)

    async def _read_in_background(self) -> None:
        try:
            await self.read_chain(4 * SYNC_INTERVAL_S)
        except Exception:
            log.exception("the dashboard failed to read the chain")  # which must not end a node or a gateway
        self._chain_due_s = trio.current_time() + SYNC_INTERVAL_S

    async def read_chain(self, timeout_s: float = CHAIN_TIMEOUT_S) -> None:
        """For the identities that the last `status` found. A running node reads the chain itself."""
        async with plain_nursery() as nursery:
            for one in self._known.values():
                if node_url(one.folder):
                    one.chain_error = ""
                else:
                    nursery.start_soon(self._read_chain, one, timeout_s)

    async def _read_chain(self, one: _Identity, timeout_s: float) -> None:
        error = f"it did not finish within {timeout_s:.0f} s"
        with trio.move_on_after(timeout_s):
            try:
                error = await self._update(one)
            except CyxError as failure:
                error = str(failure)
        one.chain_error = error

    async def _update(self, one: _Identity) -> str:
        """Through the endpoint that it last used, else the home's. Returns why nothing was read, or raises it."""
        known = await blocking(one.record.latest)
        settings = await blocking(load_config, self.home)
        used = one.bought.endpoint or (known.state.rpc if known is not None else "")
        used = used and await blocking(current_rpc, self.home, used)
        configured = settings.get(["run" if one.bought.has_sold else "submit"], "rpc")
        program = program_id(self.program or settings.get([], "program"))
        if used and not self.rpc:
            try:
                same = known.network[1] if known is not None and not self.program else program
                return await self._update_from(one, known, used, same)
            except CyxError:
                if configured in (None, used):
                    raise
        return await self._update_from(one, known, self.rpc or configured or DEFAULT_RPC, program)

    async def _update_from(self, one: _Identity, known: EarningsAccount | None, url: str, program: bytes) -> str:
        async with open_http_rpc(url) as rpc:
            ledger = LedgerClient(rpc, KeyPair.generate(), program)
            owner = one.owner(known)
            purse = await ledger.purse(owner)
            network = ((await ledger.config()).genesis, program)
            if purse is None and known is not None and known.network != network:
                return "the endpoint serves another network, or its chain was reset"
            sync = EarningsSync(one.record, ledger, rpc, owner)
            if purse is not None and (purse.stake or purse.done or (known is not None and known.state.is_node)):
                await blocking(one.record.update, await sync.account(), now_ms(), is_node=True)
                await sync.update()
            elif known is not None or purse is not None or (await ledger.wallet(owner)).micro_cyx:
                await sync.read_balances(purse)
        return ""

    def _identities(self) -> tuple[list[_Identity], list[str]]:
        try:
            folders = sorted(
                {path.parent for name in ("key.json", RECORD_FILE) for path in self.home.glob(f"*/{name}")}
            )
        except OSError as error:
            return [], [f"{self.home} cannot be read: {error.strerror}"]
        shown = folders[:IDENTITIES_MAX]
        self._known = {one.name: self._known.get(one.name) or _Identity(one, BoughtJobs(one)) for one in shown}
        more = [f"Only the first {IDENTITIES_MAX} of {len(folders)} identities are shown."] if shown != folders else []
        return list(self._known.values()), more

    async def _reports(self, identities: list[_Identity]) -> dict[str, NodeReport | Diagnosis]:
        """Of the nodes that run, by name."""
        reports: dict[str, NodeReport | Diagnosis] = {}

        async def ask(name: str, url: str) -> None:
            try:
                reports[name] = await (self.own[name]() if name in self.own else ask_node(url))
            except CyxError as error:
                text = f"The node is running but does not answer: {error}."
                reports[name] = Diagnosis("no_answer", text, "If this lasts, check its log and restart it.")

        async with plain_nursery() as nursery:
            for one in identities:
                if (url := node_url(one.folder)) or one.folder.name in self.own:
                    nursery.start_soon(ask, one.folder.name, url)
        return reports

    def _gather(
        self, identities: list[_Identity], reports: dict[str, NodeReport | Diagnosis], limit: int, notes: list[str]
    ) -> tuple[Status, list[JobRow]]:
        """With all open jobs, of which the status may hide some."""
        shown = list[IdentityStatus]()
        jobs = list[JobRow]()
        offline = dict[str, list[str]]()
        for one in identities:
            name = one.folder.name
            report = reports.get(one.folder.name)
            try:
                if report is None or not one.bought.has_sold:  # a running node buys nothing
                    one.bought.refresh(limit + 1)
                    one.bought.has_sold |= report is not None
                jobs += one.bought.rows
            except CyxError as error:
                notes.append(f"The jobs of {name} cannot be read: {error}")
            try:
                if (found := self._identity(one, report, limit + 1, jobs)) is not None:
                    shown.append(found)
                    if one.chain_error:
                        offline.setdefault(one.chain_error, []).append(name)
            except CyxError as error:
                notes.append(f"The earnings and balances of {name} cannot be read, and are not in the sums: {error}")
        for cause, names in offline.items():
            notes.append(f"The chain could not be read for {', '.join(names)}, so figures are the last known: {cause}")
        notes += (f"{one.name}: {one.earnings.caveat}" for one in shown if one.earnings and one.earnings.caveat)
        labels = {job.job_id: job.name for job in jobs if job.name}  # an owner's nodes may work for the owner
        jobs = [replace(job, name=labels.get(job.job_id, "")) for job in jobs]
        jobs.sort(key=lambda job: (not job.active, -job.started_at_ms))
        by_role = [
            [job for job in jobs if job.role == role and not job.active] for role in ("bought", "worked", "judged")
        ]
        hidden = {id(job) for past in by_role for job in past[limit:]}
        status = Status(
            at_ms=now_ms(),
            home=str(self.home),
            identities=tuple(shown),
            earnings=total(one.earnings for one in shown if one.earnings is not None),
            spending=sum((one.bought.spending for one in identities), Spending()),
            jobs=tuple(job for job in jobs if id(job) not in hidden),
            more_jobs=bool(hidden),
            notes=tuple(notes),
        )
        return status, [job for job in jobs if job.active or job.waits_for]

    def _identity(
        self, one: _Identity, report: NodeReport | Diagnosis | None, limit: int, jobs: list[JobRow]
    ) -> IdentityStatus | None:
        """Adds its worked and judged jobs to `jobs`. None for a key that has nothing, such as a bootstrap node's."""
        name = one.folder.name
        account = one.record.latest()
        one.last_rpc = one.bought.endpoint or (account.state.rpc if account is not None else "")
        running = report if isinstance(report, NodeReport) else None
        is_node = report is not None or one.bought.has_sold or (account is not None and account.state.is_node)
        if not is_node and account is None and not one.bought.rows:
            return None
        earnings = None
        if account is not None and account.state.is_node:
            earnings = one.record.earnings(account.id)
            for role in ("worked", "judged"):
                jobs += (_as_of_now(row, name, running) for row in one.record.jobs(account.id, role, limit))
        return IdentityStatus(
            name=name,
            address=base58(one.owner(account)),
            is_node=is_node,
            running=running,
            balances=account.state.balances if account is not None else None,
            earnings=earnings,
            findings=report.findings if isinstance(report, NodeReport) else (report or _not_running(name),) * is_node,
        )


def _not_running(name: str) -> Diagnosis:
    option = "" if name == "node" else f" --name {shlex.quote(name)}"
    return Diagnosis("not_running", "The node is not running.", f"Start it with `cyxnode up{option}`.")


def _as_of_now(row: JobRow, identity: str, running: NodeReport | None) -> JobRow:
    """A node that was killed could not record that its job stopped."""
    row = replace(row, identity=identity)
    if row.status not in OPEN_STATUSES:
        return row
    if running is None or row.job_id not in running.open_jobs:
        return replace(row, status="interrupted" if row.status == "running" else row.status)
    if (now := running.contracts.get(row.job_id)) is None:  # the node is of an earlier release
        return replace(row, active=True)
    reason = now.reason or row.reason
    row = replace(row, waits_for=now.waits_for, paid_units=now.paid_units, claim=now.claim)
    return replace(row, active=True, status=now.status, reason=reason)
