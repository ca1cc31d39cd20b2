"""A buyer that was away when its contract ended: the chain says what became of it, and not its worker."""

from __future__ import annotations

from types import SimpleNamespace

import trio
from trio.testing import MockClock

from cyxnode.protocol.contract.instructions import Claim, Finish
from cyxnode.protocol.contract.statements import NO_DIGEST
from cyxnode.protocol.envelope import codec
from cyxnode.protocol.messages.deal import ClaimFile
from cyxnode.scheduler.deal.cases import Case
from cyxnode.scheduler.purchase.result import Delivered
from deal_world import FlakyLedger, open_deals

HOUR = 3_600


async def test_what_was_not_paid_is_not_taken(autojump_clock: MockClock) -> None:
    """Its worker has nothing at stake any more, and could hand over weights with a backdoor."""
    async with open_deals() as world:
        contract, order = world.start("buyer", "worker")
        world.follow("buyer", contract, order)
        await trio.sleep(1)
        world.kill("buyer")
        worker, false = world.actors["worker"], b"weights that nobody has trained"
        result = await worker.office.data.store.put(false, until_ms=0)  # type: ignore[arg-type]
        claim = ClaimFile(
            spec_hash=contract.terms.spec_hash, units=20, charged=20, root=bytes(32), losses=b"", result=result,
            result_bytes=len(false), ended="",
        )  # fmt: skip
        case = Case(requester=contract.requester, worker=worker.me, until_ms=2**50, file=codec.encode(claim))
        worker.cases.put(contract.job, case)
        worker.cases.grant(contract.job, result)
        give_up = Claim(contract.job, 0, fault=False, digest=NO_DIGEST)
        await worker.office.party.ledger.submit(give_up, Finish(contract.job))
        back = await world.restart("buyer")
        await trio.sleep(HOUR)
        assert back.saved == []


async def test_what_was_paid_is_not_bought_again(autojump_clock: MockClock) -> None:
    """As when a laptop is closed while somebody works for it."""
    async with open_deals() as world:
        nap = SimpleNamespace(chain_away=False)
        world.actors["buyer"].office.party.ledger = FlakyLedger(world.chain, world.id("buyer"), nap)
        contract, order = world.start("buyer", "worker")
        world.begin("worker", contract, order)
        world.follow("buyer", contract, order)
        await trio.sleep(5)
        nap.chain_away = True
        world.network.partition([{world.id("buyer")}, set(world.scopes) - {world.id("buyer")}])
        await world.ended(contract.job)
        world.network.heal()
        nap.chain_away = False
        await trio.sleep(HOUR)
        assert isinstance(world.outcomes[contract.job], Delivered)


async def test_a_buyer_that_is_back_in_the_last_hour_fetches_before_it_objects(autojump_clock: MockClock) -> None:
    async with open_deals() as world:
        contract, order = world.start("buyer", "worker")
        world.begin("worker", contract, order)
        world.kill("buyer")
        await trio.sleep(11.5 * HOUR)
        back = await world.restart("buyer")
        await world.ended(contract.job, within_s=60)
        assert back.saved and not world.reached("buyer", "objected")
