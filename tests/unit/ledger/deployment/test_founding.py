"""Config is made once, on the terms of whoever deployed the program, and never changes."""

from __future__ import annotations

from dataclasses import replace

import pytest
from solders.pubkey import Pubkey

from cyxnode.ledger.client.ledger import LedgerClient
from cyxnode.ledger.contracts.layout import LOCAL_PROGRAM_ID
from cyxnode.ledger.deployment.founding import initialise_program
from cyxnode.ledger.deployment.genesis import ensure_genesis
from cyxnode.ledger.server.direct import DirectRpc
from cyxnode.protocol.contract.accounts import Waits
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.units import MicroCyx
from support.chain.ledger_world import founded

PROGRAM = Pubkey.from_bytes(LOCAL_PROGRAM_ID)


async def test_a_chain_keeps_the_terms_that_it_began_with() -> None:
    cluster = await founded(waits=Waits(judging=10))
    rpc = DirectRpc(cluster)
    ledger = LedgerClient(rpc, KeyPair(b"k" * 32), LOCAL_PROGRAM_ID)
    config = await ledger.config()
    assert (config.waits, config.genesis) == (Waits(judging=10), cluster.genesis_hash)
    treasury = await ledger.purse(config.treasury)
    assert treasury is not None and (treasury.balance, treasury.lamports) == (0, 0)
    await ensure_genesis(cluster)  # as after a restart
    assert not await initialise_program(rpc, cluster.faucet, PROGRAM, config)
    with pytest.raises(LocalError, match="cannot be changed"):
        await initialise_program(rpc, cluster.faucet, PROGRAM, replace(config, place_stake=MicroCyx(1)))
    with pytest.raises(LocalError, match="cannot be changed"):
        await ensure_genesis(cluster, waits=Waits())
