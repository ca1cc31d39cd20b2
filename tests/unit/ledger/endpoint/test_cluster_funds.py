"""How `make test-cluster` gets SOL from a faucet that gives little, or nothing."""

from importlib import import_module
from pathlib import Path

import pytest

from cyxnode.ledger.endpoint import endpoint as endpoint_module
from cyxnode.protocol.errors import LocalError
from endpoint_world import connect, public_chain
from ledger_world import SOL, lamports_of, make_cluster, wallet

PAYER = wallet("payer").pubkey()


@pytest.fixture
def top_up(monkeypatch):
    monkeypatch.syspath_prepend(Path(__file__).parents[4] / "scripts")
    return import_module("cluster_funds").top_up


async def test_small_rate_limited_airdrops_add_up(top_up, monkeypatch, autojump_clock):
    monkeypatch.setattr(endpoint_module, "AIRDROP_SMALL_LAMPORTS", SOL // 4)
    async with public_chain("public,small-airdrops", make_cluster()) as endpoint:
        await top_up(connect(endpoint), bytes(PAYER), SOL, print)
        assert lamports_of(endpoint.cluster, PAYER) == SOL
        assert endpoint.stats.rate_limited > 0


async def test_a_dry_faucet_names_the_address_and_the_missing_amount(top_up, monkeypatch, autojump_clock):
    monkeypatch.setattr(endpoint_module, "AIRDROP_SMALL_LAMPORTS", 0)
    async with public_chain("public,small-airdrops", make_cluster()) as endpoint:
        with pytest.raises(LocalError, match=f"send 0.500000000 SOL to {PAYER}"):
            await top_up(connect(endpoint), bytes(PAYER), SOL // 2, print)
