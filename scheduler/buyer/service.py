"""The buyer's service, which runs each job as a JobRun, and routes contract events to it.

It also orders decoys: invalid work from the buyer's own node that exposes jurors who approve without verifying. This
module is separate from `node.py` so that providers do not load it.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from functools import partial

import trio

from ...protocol.contract.accounts import NO_DIGEST, Contract
from ...protocol.contract.draw import JURORS_MIN
from ...protocol.limits.job import STOPS_SEARCH_S
from ...protocol.messages.deal import Progress
from ...protocol.units import JobId, NodeId
from ..contract.events import JobEvent
from ..contract.market import MarketTopics
from ..contract.ports import Ports, registered_nodes
from ..contract.watcher import NO_JOB
from ..peers.known import KnownPeers
from ..peers.service import PresenceService
from ..wire.supervision import contained, plain_nursery, supervised
from .auction.effects import Unsold
from .auction.sale import Sales
from .auction.sellers import Sellers
from .bookkeeper import Bookkeeper
from .decisions import Decisions
from .funds import Funds
from .job_ending import SaveFiles
from .job_run import JobRun
from .jury import JuryFinder
from .log.job_log import JobLog
from .network_kinds import network_kind
from .pricing import Pricing
from .purchase.checkpoints import PaidWork, Save, fetch_paid_work
from .purchase.link import ask_to_stop
from .purchase.purchases import Purchases
from .purchase.stopping import insist_on_notice, stop_by_request
from .recorder import JobRecorder
from .replacement import Successors
from .request import JobRequest, JobResult, JobUpdate
from .sale_turns import SaleTurns
from .stop_delivery import StopDelivery


async def discard_result(result: bytes | memoryview) -> None:
    """Discard the result, for callers that read it from the return value of `submit`."""


@dataclass(frozen=True, slots=True)
class DecoyReport:
    """The final state of a decoy's contract, and the verdict of each juror that responded."""

    contract: Contract
    opinions: Mapping[NodeId, str]

    @property
    def approved(self) -> tuple[NodeId, ...]:
        """The jurors that approved the invalid work, and so cannot have verified it."""
        return tuple(juror for juror, status in self.opinions.items() if status == "valid")


@dataclass(slots=True)
class BuyerService(Pricing):
    """The buyer in one process. It can run several jobs concurrently from the same escrow account."""

    purchases: Purchases
    sales: Sales
    observe: Callable[[JobUpdate], None]
    funds: Funds
    successors: Successors
    runs: list[JobRun] = field(default_factory=list)
    adapter_uploads: list[JobId] = field(default_factory=list)  # see `adapter_job`
    stops_attempted: trio.Event = field(default_factory=trio.Event)  # Set after the first pass of `deliver_stops`.
    _turns: SaleTurns = field(default_factory=SaleTurns)

    async def submit(self, request: JobRequest, results: str = "", save: Save = discard_result) -> JobResult:
        """Price a job and run it to its end.

        `results` is the folder in which the caller will put the output, if any, and `save` stores the result.
        LocalError and chain errors can be raised before the job is announced.
        """
        with self.running(save) as run:
            return await run.submit(request, results)

    async def set_decoy(self, request: JobRequest, worker: NodeId) -> DecoyReport | Unsold:
        """Order invalid work from `worker`, which asks all jurors, passes their opinions on, and closes unpaid."""
        with self.running(discard_result) as run:
            quote = await self.priced(request)
            outcome = await run.sell(quote.with_terms(sellers=Sellers(only=frozenset({worker}))))
            if isinstance(outcome, Unsold):
                return outcome
            purchase = await run.follow(outcome)
            await purchase.result()
            await purchase.ended.wait()
            run.recorder.stage("failed", "the decoy's result was invalid, as intended")
            await self.funds.bookkeeper.release(purchase.contract)
            verdicts = {juror: opinion.status for juror, opinion in purchase.status.opinions.items()}
            return DecoyReport(purchase.contract, verdicts | dict.fromkeys(purchase.contract.signers, "valid"))

    async def checkpoint(self, job_log: JobLog) -> PaidWork | None:
        """Download the last paid instalment of a job's current contract, or return None if there is none yet.

        This works even while another process follows the job. Raises TransientError or RemoteError if the download
        fails.
        """
        if (job := job_log.job) is None:
            return None
        record = self.purchases.records.get(job)  # `find` would end an auction that another process is running.
        contract = await self.purchases.chain.read(job) or (None if record is None else record.contract)
        if contract is None or contract.result == NO_DIGEST:
            return None
        if self.purchases.records.get(contract.job) is None:
            self.purchases.keep(contract)
        return await fetch_paid_work(self.purchases.records, contract)

    @property
    def decisions(self) -> Decisions:
        return Decisions(self.purchases.chain, self.juries, self.network)

    async def cancel(self) -> None:
        """Cancel all running jobs. Work that is already done is still claimed and paid."""
        runs = tuple(self.runs)
        for run in runs:  # No job waits for the worker of another.
            run.job.request_stop()
        for run in runs:
            await run.cancel()

    @property
    def stop_delivery(self) -> StopDelivery:
        party = self.party
        return StopDelivery(party.journal, party.programs, party.ledger, self._tell_worker, party.wire.genesis)

    async def _tell_worker(self, worker: NodeId, job: JobId) -> bool:
        wire = self.party.wire
        if self.party.policy.cancels_by_notice:
            return False
        if worker not in wire.transport.connected():
            await wire.find(worker)
        return await ask_to_stop(wire, worker, job)

    async def deliver_stops(self) -> None:
        """Keep delivering the cancellations that other processes have stored, but have not delivered."""
        while True:
            await self.stop_delivery.attempt_all(but={run.job.log.number for run in self.runs})
            self.stops_attempted.set()
            await trio.sleep(STOPS_SEARCH_S)

    def running(self, save: Save, observe: Callable[[JobUpdate], None] | None = None) -> AbstractContextManager[JobRun]:
        """Return a context with a new JobRun, which reports its events to `observe`."""
        return self.routing_events(self.new_run(save, observe))

    def new_run(
        self, save: Save, observe: Callable[[JobUpdate], None] | None = None, save_files: SaveFiles | None = None
    ) -> JobRun:
        party = self.party
        recorder = JobRecorder(party.wire.clock, party.journal, observe or self.observe, programs=party.programs)
        return JobRun(
            self.sales, self.purchases, self.funds, self, self.successors, self._turns, recorder, save, save_files
        )

    @contextmanager
    def routing_events(self, run: JobRun) -> Iterator[JobRun]:
        """Pass contract events to `run` while the context is open, and then release what it holds."""
        recorder = run.recorder
        self.runs.append(run)
        try:
            yield run
        finally:
            self.runs.remove(run)
            run.handed_over.set()
            run.stop_handled.set()
            self.successors.release(recorder.job_log.number)
            self.funds.release(recorder.job_log.number)
            if not any(other.recorder.job_log.number == recorder.job_log.number for other in self.runs):
                self.party.programs.unfollow(recorder.job_log.number)


@asynccontextmanager
async def open_requester(
    ports: Ports, bootstrap: tuple[str, ...], observe: Callable[[JobUpdate], None], min_jury: int = JURORS_MIN
) -> AsyncIterator[BuyerService]:
    """Join the network as a buyer while the context is open. `min_jury` is the network's minimum jury."""
    runs = list[JobRun]()
    bookkeeper = Bookkeeper(ports.ledger, ports.journal, ports.clock, ports.members)

    def dispatch(job: JobId, event: JobEvent | Progress) -> None:
        contained(bookkeeper.on_event, job, event)
        for run in tuple(runs):
            run.on_event(job, event)

    async with plain_nursery() as nursery:
        records = await ports.open_contracts(nursery, dispatch)
        chain = records.chain
        party = records.chain.party
        chain.released = bookkeeper.closed_contract
        known_peers = KnownPeers(party.journal, ports.clock, party.wire.genesis)
        read_registry = partial(registered_nodes, party.ledger)
        presence = PresenceService(party.wire, party.randomness, bootstrap, None, read_registry, known_peers)
        await nursery.start(presence.run)
        stop_without_notice = insist_on_notice if party.policy.cancels_by_notice else stop_by_request
        purchases = Purchases(chain, records, party.journal, stop_without_notice, party.policy.queues_jobs)
        network = network_kind(party.policy)
        sales = Sales(
            party, MarketTopics(party), network, chain.send, release_mismatch=presence.exchange.release_mismatch
        )
        records.data.on_sent = sales.record_upload
        presence.connections.is_waiting_for_nodes = sales.is_unanswered
        for service in (records.data, records, purchases, sales):
            service.start()
        nursery.start_soon(supervised, NO_JOB, bookkeeper.run)
        funds = Funds(party.ledger, bookkeeper, party.programs, ports.faucet)
        juries = JuryFinder(party, presence, min_jury)
        providers = network.providers(party, presence)
        successors = Successors(providers, juries, chain, network)
        buyer = BuyerService(
            party, presence, juries, providers, network, purchases, sales, observe, funds, successors, runs
        )
        nursery.start_soon(supervised, NO_JOB, buyer.deliver_stops)
        yield buyer
        nursery.cancel_scope.cancel()
