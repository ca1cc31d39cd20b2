"""The contract watcher warns of an outage of the chain, with bounded memory."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import trio
from trio.testing import MockClock

from cyxnode.protocol.errors import ChainUnreachable, NetworkReplaced
from cyxnode.protocol.limits.deal import CONTRACTS_KNOWN_MAX
from cyxnode.protocol.network_policy import NetworkPolicy
from cyxnode.protocol.units import JobId
from cyxnode.scheduler.contract.watcher import ContractWatcher


class UnreachableLedger:
    async def contract(self, _job: JobId) -> None:
        await trio.lowlevel.checkpoint()
        raise ChainUnreachable("it is away")


async def test_the_jobs_tracked_during_a_chain_outage_are_bounded(autojump_clock: MockClock) -> None:
    party: Any = SimpleNamespace(ledger=UnreachableLedger(), policy=NetworkPolicy())
    watcher = ContractWatcher(party, party, lambda _job, _fact: None)
    for number in range(CONTRACTS_KNOWN_MAX + 8):
        with trio.move_on_after(0.1):
            await watcher.recent(JobId(number.to_bytes(32, "big")))
    assert len(watcher._jobs_in_outage) == CONTRACTS_KNOWN_MAX


async def test_a_job_that_waits_for_the_chain_is_told_once_of_another_network(autojump_clock: MockClock) -> None:
    def is_replaced() -> bool:
        return trio.current_time() > 100

    async def read() -> None:
        raise NetworkReplaced("it is new") if is_replaced() else ChainUnreachable("it is away")

    party: Any = SimpleNamespace(policy=NetworkPolicy(is_replaced=is_replaced))
    warnings: list[Any] = []
    with trio.move_on_after(1_000):
        await ContractWatcher(party, party, lambda _job, event: warnings.append(event)).ask(read)
    assert [str(warning).count("network join --switch") for warning in warnings] == [0, 1]
