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

from ...client.config import load_config
from ...client.network.display import Display
from ...client.network.membership import current_rpc
from ...client.profile import DEFAULT_RPC, load_key, program_id
from ...ledger.client.http import open_http_rpc
from ...ledger.client.ledger import LedgerClient
from ...ledger.client.routes import means_removed
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import CyxError, NetworkReplaced
from ...protocol.evidence.verification import NOT_VERIFIED, Verification
from ...protocol.job_kinds import traits
from ...protocol.units import NodeId, base58
from ...scheduler.wire.supervision import plain_nursery
from .bought import BoughtJobs
from .diagnosis import OTHER_NETWORK, outages
from .earnings import EarningsSync, now_ms, run_in_thread
from .extension import script_consent
from .limits import IDENTITIES_MAX, JOBS_SHOWN, SYNC_INTERVAL_S
from .network import NetworkWatcher
from .process_record import ProcessRecord, find_process
from .record import RECORD_FILE, EarningsAccount, EarningsRecord
from .running import ask_node, node_url
from .status import OPEN_STATUSES, Diagnosis, IdentityStatus, JobRow, NodeReport, Spending, Status, total

_SCRIPT_VERIFICATION = Verification(NOT_VERIFIED, "no juror can repeat a script", jury=False)
log = structlog.get_logger()


@dataclass(slots=True)
class _Identity:
    folder: Path
    bought: BoughtJobs
    chain_error: str = ""
    is_replaced: bool = False  # Another network answered the last read.
    is_removed: bool = False  # The group's private chain, which answers only its members, refused the last read.
    last_rpc: str = field(default="", repr=False)

    @property
    def record(self) -> EarningsRecord:
        return EarningsRecord(self.folder)

    def owner(self, account: EarningsAccount | None) -> NodeId:
        """Return the identity's public key, preferably from the record: a node run with --key has no key file here."""
        return NodeId(account.owner if account is not None else load_key(self.folder / "key.json").node_id)


@dataclass(slots=True)
class HomeReader:
    """Builds the status report of a home.

    `rpc` and `program` override those that each identity last used. `own` maps the name of this process's node to its
    report function. With a `nursery`, the chain is read in the background for as long as the status is requested.

    It signs nothing and sends no transaction. It only writes the earnings records of identities that are not running.
    """

    home: Path
    nursery: trio.Nursery | None = None
    rpc: str | None = field(default=None, repr=False)
    program: str | None = None
    own: dict[str, Callable[[], Awaitable[NodeReport]]] = field(default_factory=dict)
    network: NetworkWatcher | None = None
    _by_name: dict[str, _Identity] = field(default_factory=dict)
    _lock: trio.Lock = field(default_factory=trio.Lock)
    _chain_due_s: float = -math.inf

    async def status(self, limit: int = JOBS_SHOWN) -> Status:
        """Return the status, with up to `limit` past jobs of each role.

        This never waits for the chain. Anything that cannot be read is reported in a note.
        """
        async with self._lock:
            identities, notes = await run_in_thread(self._scan_identities)
            reports = await self._reports(identities)
            status, open_jobs = await run_in_thread(self._gather, identities, reports, limit, notes)
        if self.nursery is not None and trio.current_time() >= self._chain_due_s:
            self._chain_due_s = math.inf
            self.nursery.start_soon(self._read_in_background)
        return self.with_network(status, open_jobs)

    def with_network(self, status: Status, open_jobs: list[JobRow]) -> Status:
        """Return `status` with the network's state and the outages added."""
        watcher = self.network
        if watcher is None:
            return replace(status, outages=outages(status.identities, ()))
        watcher.last_rpc = next((identity.last_rpc for identity in self._by_name.values() if identity.last_rpc), "")
        running = (identity.running for identity in status.identities if identity.running is not None)
        watcher.own_addresses = tuple(address for node in running for address in node.addresses[:1])
        if self.nursery is not None:
            watcher.keep_watching(self.nursery)
        network = watcher.status(open_jobs)
        # Peers notice only later that one of our own nodes has stopped.
        stopped = {identity.address for identity in status.identities if identity.is_node and identity.running is None}
        members = tuple(replace(row, state="missing") if row.node in stopped else row for row in network.members)
        network = replace(network, members=members)
        status = replace(status, jobs=watcher.with_activities(status.jobs))
        headlines = outages(status.identities, network.problems)
        return replace(status, network=network, outages=headlines, live=watcher.is_fresh and not headlines)

    async def _read_in_background(self) -> None:
        try:
            await self.read_chain(4 * SYNC_INTERVAL_S)
        except Exception:
            log.exception("the dashboard failed to read the chain")  # this must not end a node or a gateway
        self._chain_due_s = trio.current_time() + SYNC_INTERVAL_S

    async def read_chain(self, timeout_s: float) -> None:
        """Update the identities found by the last `status` from the chain. Running nodes do that themselves."""
        async with plain_nursery() as nursery:
            for identity in self._by_name.values():
                if node_url(identity.folder):
                    identity.chain_error = ""
                    identity.is_removed = False
                    identity.is_replaced = False
                else:
                    nursery.start_soon(self._read_chain, identity, timeout_s)

    async def _read_chain(self, identity: _Identity, timeout_s: float) -> None:
        error = f"it did not finish within {timeout_s:.0f} s"
        is_removed = False
        is_replaced = False
        with trio.move_on_after(timeout_s):
            try:
                error = await self._update(identity)
            except CyxError as failure:
                error = str(failure)
                is_removed = means_removed(failure, self.rpc or identity.last_rpc)
                is_replaced = isinstance(failure, NetworkReplaced)
        identity.chain_error = error
        identity.is_replaced = is_replaced
        identity.is_removed = is_removed

    async def _update(self, identity: _Identity) -> str:
        """Update an identity through the endpoint that it last used, falling back on the home's.

        Returns '' on success. Otherwise it returns the reason or raises CyxError.
        """
        account = await run_in_thread(identity.record.latest)
        settings = await run_in_thread(load_config, self.home)
        last_rpc = identity.bought.endpoint or (account.state.rpc if account is not None else "")
        last_rpc = last_rpc and await run_in_thread(current_rpc, self.home, last_rpc)
        configured_rpc = settings.get(["run" if identity.bought.has_sold else "submit"], "rpc")
        program = program_id(self.program or settings.get([], "program"))
        if last_rpc and not self.rpc:
            try:
                last_program = account.network[1] if account is not None and not self.program else program
                return await self._update_from(identity, account, last_rpc, last_program)
            except CyxError:
                if configured_rpc in (None, last_rpc):
                    raise
        return await self._update_from(identity, account, self.rpc or configured_rpc or DEFAULT_RPC, program)

    async def _update_from(self, identity: _Identity, account: EarningsAccount | None, url: str, program: bytes) -> str:
        async with open_http_rpc(url) as rpc:
            ledger = LedgerClient(rpc, KeyPair.generate(), program)
            owner = identity.owner(account)
            purse = await ledger.purse(owner)
            network = ((await ledger.config()).genesis, program)
            if purse is None and account is not None and account.network != network:
                return "the endpoint serves another network, or its chain was reset"
            sync = EarningsSync(identity.record, ledger, rpc, owner)
            if purse is not None and (purse.stake or purse.done or (account is not None and account.state.is_node)):
                await run_in_thread(identity.record.update, await sync.account(), now_ms(), is_node=True)
                await sync.update()
            elif account is not None or purse is not None or (await ledger.wallet(owner)).micro_cyx:
                await sync.read_balances(purse)
        return ""

    def _scan_identities(self) -> tuple[list[_Identity], list[str]]:
        try:
            folders = sorted(
                {path.parent for name in ("key.json", RECORD_FILE) for path in self.home.glob(f"*/{name}")}
            )
        except OSError as error:
            return [], [f"{self.home} cannot be read: {error.strerror}"]
        listed_folders = folders[:IDENTITIES_MAX]
        self._by_name = {
            folder.name: self._by_name.get(folder.name) or _Identity(folder, BoughtJobs(folder))
            for folder in listed_folders
        }
        notes = (
            [f"Only the first {IDENTITIES_MAX} of {len(folders)} identities are shown."]
            if listed_folders != folders
            else []
        )
        return list(self._by_name.values()), notes

    async def _reports(self, identities: list[_Identity]) -> dict[str, NodeReport | Diagnosis]:
        """Ask each running node for its report, and return the results by name."""
        reports: dict[str, NodeReport | Diagnosis] = {}

        async def ask(folder: Path, url: str) -> None:
            name = folder.name
            try:
                reports[name] = await (self.own[name]() if name in self.own else ask_node(url, folder))
            except CyxError as error:
                text = f"The node is running but does not answer: {error}."
                reports[name] = Diagnosis("no_answer", text, "If this lasts, check its log and restart it.")

        async with plain_nursery() as nursery:
            for identity in identities:
                if (url := node_url(identity.folder)) or identity.folder.name in self.own:
                    nursery.start_soon(ask, identity.folder, url)
        return reports

    def _gather(
        self, identities: list[_Identity], reports: dict[str, NodeReport | Diagnosis], limit: int, notes: list[str]
    ) -> tuple[Status, list[JobRow]]:
        """Return the status and all open jobs, including those that the status leaves out."""
        statuses = list[IdentityStatus]()
        jobs = list[JobRow]()
        offline = dict[str, list[str]]()
        for identity in identities:
            name = identity.folder.name
            report = reports.get(identity.folder.name)
            try:
                if report is None or not identity.bought.has_sold:  # a running node buys nothing
                    identity.bought.refresh(limit + 1)
                    identity.bought.has_sold |= report is not None
                jobs += identity.bought.rows
                if damaged_jobs := identity.bought.damaged_jobs:
                    others = f" and {len(damaged_jobs) - 1} more" if len(damaged_jobs) > 1 else ""
                    notes.append(f"The journal of {name} has damaged records of job {damaged_jobs[0]}{others}.")
            except CyxError as error:
                notes.append(f"The jobs of {name} cannot be read: {error}")
            try:
                if (identity_status := self._identity_status(identity, report, limit + 1, jobs)) is not None:
                    statuses.append(identity_status)
                    if identity.chain_error:
                        offline.setdefault(identity.chain_error, []).append(name)
            except CyxError as error:
                notes.append(f"The earnings and balances of {name} cannot be read, and are not in the sums: {error}")
        for cause, names in offline.items():
            notes.append(f"The chain could not be read for {', '.join(names)}, so figures are the last known: {cause}")
        notes += (
            f"{identity.name}: {identity.earnings.caveat}"
            for identity in statuses
            if identity.earnings and identity.earnings.caveat
        )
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
            identities=tuple(statuses),
            earnings=total(identity.earnings for identity in statuses if identity.earnings is not None),
            spending=sum((identity.bought.spending for identity in identities), Spending()),
            jobs=tuple(job for job in jobs if id(job) not in hidden),
            more_jobs=bool(hidden),
            shows_prices=Display.of_home(self.home).shows_prices,
            notes=tuple(notes),
        )
        return status, [job for job in jobs if job.active or job.waits_for]

    def _identity_status(
        self, identity: _Identity, report: NodeReport | Diagnosis | None, limit: int, jobs: list[JobRow]
    ) -> IdentityStatus | None:
        """Return an identity's status, and append its worked and judged jobs to `jobs`.

        Returns None for a key without funds or jobs, such as a bootstrap node's.
        """
        name = identity.folder.name
        account = identity.record.latest()
        identity.last_rpc = identity.bought.endpoint or (account.state.rpc if account is not None else "")
        running = report if isinstance(report, NodeReport) else None
        if report is None and (process := find_process(identity.folder)) is not None:
            report = _between_states(process)
        is_node = report is not None or identity.bought.has_sold or (account is not None and account.state.is_node)
        if not is_node and account is None and not (identity.bought.rows or identity.bought.spending.jobs):
            return None
        earnings = None
        if account is not None and account.state.is_node:
            earnings = identity.record.earnings(account.id)
            for role in ("worked", "judged"):
                jobs += (_with_live_state(row, name, running) for row in identity.record.jobs(account.id, role, limit))
        if isinstance(report, NodeReport):
            findings = report.findings
        else:
            findings = (
                (report or _not_running(name, is_removed=identity.is_removed, is_replaced=identity.is_replaced),)
                if is_node
                else ()
            )
        script_homes, damage = script_consent(identity.folder) if is_node else ((), ())
        findings += tuple(
            Diagnosis("script_consent", f"{error.message}.", f"To repair it, {error.fix}.") for error in damage
        )
        return IdentityStatus(
            name=name,
            address=base58(identity.owner(account)),
            is_node=is_node,
            running=running,
            balances=account.state.balances if account is not None else None,
            earnings=earnings,
            findings=findings,
            scripts_from=script_homes,
        )


def _between_states(process: ProcessRecord) -> Diagnosis:
    """Describe a node whose process runs, but has no dashboard yet or any more."""
    if process.chain_outage:
        return Diagnosis("starting", f"The node is waiting: {process.chain_outage}.", "It starts when that is back.")
    if message := process.facts.get("gpu_missing"):
        return Diagnosis("gpu_missing", f"The node is {message}.", "It starts when the GPU works.")
    phase = "starting" if process.phase == "starting" else "stopping"
    return Diagnosis(phase, f"The node is {phase}.")


def _not_running(name: str, *, is_removed: bool, is_replaced: bool) -> Diagnosis:
    option = "" if name == "node" else f" --name {shlex.quote(name)}"
    if is_replaced:
        return Diagnosis("not_running", f"The node is not running, and {NetworkReplaced.TEXT}.", OTHER_NETWORK.fix)
    if is_removed:
        fix = f"Ask the network's operator for a new invite, and run `cyxnode up FILE{option}`."
        return Diagnosis("not_running", "The node is not running, and this home is no longer a member.", fix)
    return Diagnosis("not_running", "The node is not running.", f"Start it with `cyxnode up{option}`.")


def _with_live_state(row: JobRow, identity: str, running: NodeReport | None) -> JobRow:
    """Correct a stored row with the node's live state, since a killed node cannot record that its job stopped."""
    row = replace(row, identity=identity)
    if traits(row.kind).counts_seconds:
        row = replace(row, verification=_SCRIPT_VERIFICATION)
    if row.status not in OPEN_STATUSES:
        return row
    if running is None or row.job_id not in running.open_jobs:
        return replace(row, status="interrupted" if row.status == "running" else row.status)
    contract = running.contracts.get(row.job_id)
    if contract is None:  # the node is of an earlier release
        return replace(row, active=True)
    reason = contract.reason or row.reason
    row = replace(row, waits_for=contract.waits_for, paid_units=contract.paid_units, claim=contract.claim)
    return replace(row, active=True, status=contract.status, reason=reason)
