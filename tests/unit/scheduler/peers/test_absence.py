"""A node is known to be off only if the chain shows that its registrations have ended."""

import trio

from cyxnode.protocol.contract.instructions import CheckIn
from cyxnode.protocol.errors import ChainUnreachable
from cyxnode.scheduler.peers.absence import is_known_off
from support.market.sale_world import POOL, world


async def test_only_a_node_whose_registration_has_ended_is_known_to_be_off(autojump_clock, monkeypatch):
    async with world() as market:
        seller = await market.seller()
        stranger = await market.party()
        ledger = stranger.ledger
        assert not await is_known_off(ledger, seller.me)
        assert not await is_known_off(ledger, stranger.me)

        await seller.party.ledger.submit(CheckIn(POOL, 0))
        await trio.sleep(5)
        assert await is_known_off(ledger, seller.me)

        async def fail(_ledger):
            raise ChainUnreachable("no answer")

        for silent_chain in (fail, lambda _ledger: trio.Event().wait()):
            monkeypatch.setattr(type(ledger), "slot", silent_chain)
            assert not await is_known_off(ledger, seller.me)
