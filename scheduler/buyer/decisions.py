"""Carries out the two decisions that only a job's buyer can make: to accept unverified work, and to try again."""

from __future__ import annotations

from dataclasses import dataclass, replace

from ...protocol.contract.accounts import Contract
from ...protocol.contract.instructions import Notice
from ...protocol.errors import LocalError, RemoteError, TransientError
from ...protocol.messages.deal import Unpaid
from ...protocol.units import base58
from ..contract.watcher import ContractWatcher, FollowedContract
from .jury import JuryChoice, JuryFinder
from .log.blocker import BlockerCause
from .log.job_log import JobLog
from .named_nodes import find_named_nodes
from .network_kinds import NetworkKind
from .plan import read_plan, write_plan
from .purchase.unpaid import AcceptedWork, accept_unpaid, ask_unpaid, payment_blocker


@dataclass(frozen=True, slots=True)
class Decisions:
    """The buyer's interventions in its jobs. Each raises LocalError if it does not apply to the job's state."""

    chain: ContractWatcher
    juries: JuryFinder
    network: NetworkKind

    async def accept(self, job_log: JobLog) -> AcceptedWork:
        """Sign for the instalments that wait for jurors or were refused."""
        if (contract := await self._open_contract(job_log)) is None:
            raise _not_applicable(job_log, "has no open contract, so there is no unpaid work to accept")
        if not (contract.terms.min_jury and contract.terms.instalment):
            raise _not_applicable(job_log, "has no jury, so none of its work waits for one")
        return await accept_unpaid(self.chain, contract, await self._ask_worker(contract))

    async def drop_refused_claim(self, job_log: JobLog) -> bool:
        """Give notice to a worker whose open claim was refused. Returns False if the job has no open contract."""
        if (contract := await self._open_contract(job_log)) is None:
            return False
        blocker = payment_blocker(await self._ask_worker(contract), contract, self.chain.config.genesis)
        if blocker is None:
            raise _not_applicable(job_log, "has nothing to retry: its worker still has the job, and reports no refusal")
        if blocker.cause is not BlockerCause.REFUSED:
            fix = ", or ".join(["wait until they are online", *blocker.choices(job_log.name)])
            raise LocalError("has nothing to retry: its work waits for jurors", field="job", fix=fix)
        followed = FollowedContract(self.chain, contract)
        await followed.commit(Notice(contract.job), done=lambda contract: contract.notice_slot)
        return True

    async def allow_retry(self, job_log: JobLog, *, same_workers: bool = False, no_jury: bool = False) -> None:
        """Let a job that nobody follows buy another contract when it is resumed, despite the claims that have failed.

        `same_workers` admits the workers of those claims again, and `no_jury` sells the rest unverified.
        """
        journal = self.chain.party.journal
        if no_jury:
            self.juries.check_waiver()
        contract = None if job_log.job is None else await self.chain.read(job_log.job)
        is_refused = await self.drop_refused_claim(job_log)
        if (plan := read_plan(journal, job_log.number)) is None:
            raise _not_applicable(job_log, "has no remaining work on record")
        if contract is not None and (is_refused or contract.unpaid_claim):
            plan = plan.with_failed_claim(contract)
        quote = plan.quote
        if same_workers:
            sellers = plan.request.terms.sellers
            last = sellers.last.union(filter(self.network.suspects, sellers.failed))
            quote = quote.with_terms(sellers=replace(sellers, failed=frozenset(), last=last))
        if no_jury:
            quote = quote.with_terms(no_jury=True, min_jurors=0).with_jury(JuryChoice.decided(0))
        write_plan(journal, job_log.number, replace(plan, quote=quote, failures_excused=len(plan.failed_contracts)))

    async def _open_contract(self, job_log: JobLog) -> Contract | None:
        if job_log.ended:
            raise _not_applicable(job_log, f"has ended: {job_log.phase.value}")
        contract = None if job_log.job is None else await self.chain.read(job_log.job)
        return None if contract is None or contract.closed else contract

    async def _ask_worker(self, contract: Contract) -> Unpaid:
        presence = self.juries.presence
        worker = base58(contract.worker)[:8]
        await find_named_nodes(presence, frozenset({contract.worker}))
        try:
            return await ask_unpaid(self.chain.party.wire, contract)
        except (RemoteError, TransientError) as error:
            message = f"its worker {worker} did not list the unpaid work: {error}"
            raise LocalError(message, field="job", fix="try again when that node is online") from None


def _not_applicable(job_log: JobLog, message: str) -> LocalError:
    return LocalError(message, field="job", fix=f"see cyxnode job explain {job_log.name}")
