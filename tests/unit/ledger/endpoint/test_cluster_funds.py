"""How `make test-cluster` gets SOL from a faucet that gives little, or nothing, and its step without nodes."""

from importlib import import_module
from pathlib import Path

import pytest

from cyxnode.client.profile import make_key, save_key
from cyxnode.ledger.endpoint import endpoint as endpoint_module
from cyxnode.ledger.runtime.addresses import local_keypair
from cyxnode.ledger.server.direct import DirectRpc
from cyxnode.ledger.wallet.faucet import request_airdrop, request_tokens
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.errors import LocalError
from support.chain.endpoint_world import connect, public_chain
from support.chain.ledger_world import CYX, SOL, founded, lamports_of, make_cluster, wallet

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


async def test_the_notice_step_passes_on_the_real_program(top_up, tmp_path):
    rpc = DirectRpc(await founded())
    payer = make_key(tmp_path / "payer.json")
    save_key(tmp_path / "program" / "key.json", KeyPair(local_keypair("contracts").secret()))
    run = import_module("cluster_steps").ClusterRun("", rpc, tmp_path / "payer.json", tmp_path, None, print)
    for key in (payer, run.key("buyer")):
        await request_airdrop(rpc, key.node_id, SOL)
        await request_tokens(rpc, key.node_id, 10 * CYX)
    assert "paid with 2.000000 CYX" in await run.give_notice()
