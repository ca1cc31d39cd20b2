"""Submits jobs on behalf of API keys and charges their budgets.

A key's budget must cover a job's maximum cost, which stays reserved until the job ends. A restarted gateway still
charges for the jobs submitted before the restart.
"""

from __future__ import annotations

import math
from dataclasses import dataclass

import trio

from ...client.record.job_records import JobRecords
from ...client.requester.session import JobSession
from ...common.records import reporting_damage
from ...protocol.errors import DamagedRecord, LocalError
from ...protocol.limits.job import ACCOUNTS_RETRY_S, DEFAULT_BUDGET_PRICES
from ...protocol.order import ScriptOrder
from ...protocol.units import JobId, MicroCyx, format_cyx, parse_id
from ...scheduler.buyer.log.blocker import JobPaused
from ...scheduler.buyer.log.job_log import number_named
from ...scheduler.buyer.request import JobRequest
from ...scheduler.wire.supervision import supervised
from ..refusals import Refused
from .budgets import Budgets
from .keys import Key

FAILOVER_SHARE = 4
"""A job's allowance for replacing workers is limited to the key's remaining budget divided by this number."""


def refuse_script(kind: str) -> None:
    """Raise Refused for a script job. To a worker, every key of this gateway looks like the home that it allows."""
    if kind == ScriptOrder.kind:
        fix = "run `cyxnode submit script` in the gateway's home"
        raise Refused(403, "the gateway neither submits nor reruns a script", field="job_id", fix=fix)


@dataclass(frozen=True, slots=True)
class Orders:
    """Submits the jobs of all keys, and charges each job when it ends."""

    session: JobSession
    budgets: Budgets

    async def check_affordable(self, key: Key, request: JobRequest, job_count: int) -> None:
        """Raise Refused unless the key's budget covers this many such jobs, so that a run does not stop halfway."""
        quote = await self.session.service.priced(request)
        self._check_covered(key, job_count * quote.cost_limit)

    async def place(self, key: Key, request: JobRequest, *, job_count: int = 1) -> str:
        """Submit a job, and return its id just before it is announced. Raises Refused if it could exceed the budget.

        `job_count` is the number of jobs in its run, which share the key's remaining budget.
        """
        refuse_script(request.order.kind)
        quote = await self.session.service.priced(request)
        max_cost = request.terms.max_cost
        reserved = quote.cost_limit
        remaining = self.budgets.remaining(key)
        if remaining < math.inf:  # the key's budget becomes the job's max_cost, so that no later contract exceeds it
            preferred_limit = max_cost or max(
                reserved, min(DEFAULT_BUDGET_PRICES * reserved, int(remaining) // FAILOVER_SHARE)
            )
            max_cost = max(reserved, min(preferred_limit, int(remaining) // job_count))
        reserved = max_cost or reserved
        # `JobIndex` would fall back to a copy in memory. A key must not pay for a job that it cannot find again.
        records = JobRecords(self.session.folder)
        journal = self.session.service.party.journal
        records.catch_up(journal)
        async with self.budgets.reserve(key, reserved):
            self._check_covered(key, reserved)
            job_id = await self.session.submit(quote.with_terms(max_cost=max_cost))
            self.budgets.owe(key, job_id, reserved)
        self._follow(key, job_id)
        try:
            records.catch_up(journal)
            if (entry := records.of_job(number_named(journal, job_id))) is not None and entry.key != key.record_key:
                records.update(entry.id, key=key.record_key)
        except LocalError:  # The index could be read, but cannot be written.
            await self.session.cancel(job_id)
            raise
        return job_id

    def _check_covered(self, key: Key, cost: int) -> None:
        remaining = self.budgets.remaining(key)
        if cost > remaining:
            cost_text = format_cyx(MicroCyx(cost))
            remaining_text = format_cyx(MicroCyx(int(remaining)))
            message = f"may cost {cost_text} CYX with fees, and {key.name} has {remaining_text} left"
            raise Refused(402, message, field="budget", fix="give it a lower budget or max_cost, or use another key")

    def resume(self) -> None:
        """Resume watching the jobs that have not been charged yet."""
        keys_by_job = dict[str, Key]()
        for key in (
            self.budgets.gateway_account,
            *self.budgets.keys.all(),
        ):  # jobs without a key are charged only to the gateway
            with reporting_damage():
                keys_by_job |= dict.fromkeys(self.budgets.owed(key), key)
        for job_id, key in keys_by_job.items():
            self._follow(key, job_id)

    async def wait_resumed(self, job_id: str) -> None:
        """Wait until somebody resumes or cancels a job that has stopped. That may be another process."""
        job_index = self.session.job_index
        place = job_index.find(job_id).place
        while (job_log := job_index.find(job_id)).place == place and not job_log.ended:  # noqa: ASYNC110
            await trio.sleep(ACCOUNTS_RETRY_S)

    def _follow(self, key: Key, job_id: str) -> None:
        self.session.nursery.start_soon(supervised, JobId(parse_id(job_id, field="job_id")), self._charge, key, job_id)

    async def _charge(self, key: Key, job_id: str) -> None:
        """Charge a job once all its contracts have ended. If the exact cost is unknown, charge its upper bound."""
        try:
            await self.session.ended(job_id)
        except JobPaused:  # Its reservation stays until its buyer has retried or cancelled it.
            while not self.session.job_index.find(job_id).ended:  # noqa: ASYNC110
                await trio.sleep(ACCOUNTS_RETRY_S)
        while (money := self.session.job_index.find(job_id).account.money).locked_micro_cyx:  # noqa: ASYNC110
            await trio.sleep(ACCOUNTS_RETRY_S)
        if money.at_most_micro_cyx is None:
            raise DamagedRecord(f"the cost of job {job_id}", "it is not known", fix="restore the journal from a backup")
        self.budgets.settle(key, job_id, MicroCyx(money.at_most_micro_cyx))
