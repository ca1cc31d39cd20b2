"""A local chain that a release has stored gets today's Solana program, and keeps every account of it."""

import os
from contextlib import closing
from pathlib import Path

import pytest
import trio
from solders.hash import Hash
from solders.instruction import Instruction
from solders.pubkey import Pubkey
from solders.transaction import Transaction

from cyxnode.ledger.contracts.layout import LOCAL_PROGRAM_ID
from cyxnode.ledger.deployment import founding
from cyxnode.ledger.deployment.deploy import program_data
from cyxnode.ledger.deployment.genesis import ensure_genesis
from cyxnode.ledger.local.chain import LocalChain
from cyxnode.ledger.runtime.addresses import TOKEN_PROGRAM
from cyxnode.ledger.server.direct import DirectRpc
from releases.stored_home import unpack

PROGRAM = Pubkey.from_bytes(LOCAL_PROGRAM_ID)


class Killed(Exception):
    pass


@pytest.fixture
def open_chain(tmp_path):
    unpack(Path(__file__).parent / "156f1690", tmp_path)
    return lambda: closing(LocalChain(os.urandom, now_unix_s=0, path=tmp_path / "home" / "chain"))


def money(cluster):
    """Purses, stakes, contracts, the juror registry, and all token accounts."""
    accounts = cluster.program_accounts(LOCAL_PROGRAM_ID) + cluster.program_accounts(bytes(TOKEN_PROGRAM))
    return {address: (one.lamports, bytes(one.data)) for address, one in accounts}


def behaviour(cluster):
    """How the code that really runs refuses each instruction number without its accounts, and what that costs."""
    found = []
    payer = cluster.faucet
    for number in range(20):
        call = [Instruction(PROGRAM, bytes([number]), [])]
        blockhash = Hash(cluster.latest_blockhash()[0])
        refusal = cluster.simulate(bytes(Transaction.new_signed_with_payer(call, payer.pubkey(), [payer], blockhash)))
        found.append(refusal.logs)
    return found


def installed(cluster):
    return trio.run(program_data, DirectRpc(cluster), PROGRAM)


def test_the_upgraded_chain_runs_todays_code_at_once_and_keeps_its_money(open_chain):
    fresh = LocalChain(os.urandom, now_unix_s=0)
    trio.run(ensure_genesis, fresh)
    with open_chain() as cluster:
        before = money(cluster)
        assert len(before) > 10 and behaviour(cluster) != behaviour(fresh)
        trio.run(ensure_genesis, cluster)
        assert (behaviour(cluster), money(cluster)) == (behaviour(fresh), before)
        count = cluster.transaction_count
    with open_chain() as cluster:
        trio.run(ensure_genesis, cluster)
        assert (behaviour(cluster), money(cluster), cluster.transaction_count) == (behaviour(fresh), before, count)


@pytest.mark.slow
def test_an_upgrade_that_is_killed_after_every_transaction_still_completes(open_chain, monkeypatch):
    def kill(record):
        raise Killed

    elf = founding.program_elf() + bytes(12_000) + b"\1"  # too large for the stored account, which has to be extended
    monkeypatch.setattr(founding, "program_elf", lambda: elf)
    monkeypatch.setattr("cyxnode.ledger.local.store.ChainStore.transactions", lambda store: [])  # loads quickly
    with open_chain() as cluster:
        before = money(cluster)
        old = installed(cluster).code
    for _ in range(200):
        with open_chain() as cluster:
            assert money(cluster) == before
            if installed(cluster).holds(elf):
                return
            assert installed(cluster).holds(old), "the old program stays whole until the new one is"
            cluster.after_transaction = kill
            with pytest.raises(Killed):
                trio.run(ensure_genesis, cluster)
    pytest.fail("the upgrade never completed")
