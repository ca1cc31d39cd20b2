"""Whole deployments through the real JSON-RPC client and a public endpoint, in virtual time."""

from __future__ import annotations

from dataclasses import replace

import pytest
import trio
from solders.instruction import AccountMeta, Instruction

from cyxnode.ledger.client.ledger import LedgerClient
from cyxnode.ledger.client.sender import send_and_confirm
from cyxnode.ledger.deployment.deploy import close_program
from cyxnode.ledger.deployment.founding import program_elf
from cyxnode.ledger.deployment.network import DeploymentPlan, NetworkTerms, deploy_network
from cyxnode.ledger.local.faucet import airdrop
from cyxnode.ledger.runtime.addresses import TOKEN_PROGRAM
from cyxnode.ledger.runtime.token import MINT_BYTES, create_mint, read_mint
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.errors import ChainUnreachable, LocalError
from support.chain.endpoint_world import connect, public_chain
from support.chain.ledger_world import CYX, SOL, lamports_of, make_cluster, wallet

PAYER = wallet("payer")
PROGRAM = wallet("program")
PLAN = DeploymentPlan(
    PAYER, PROGRAM, program_elf(), NetworkTerms(None, bytes(wallet("t").pubkey()), 7 * CYX, 900 * CYX)
)


def funded_cluster():
    cluster = make_cluster()
    airdrop(cluster, bytes(PAYER.pubkey()), SOL)
    return cluster


async def assert_deployed_once(endpoint, result):
    ledger = LedgerClient(connect(endpoint), KeyPair(PAYER.secret()), bytes(PROGRAM.pubkey()))
    await trio.sleep(20)
    assert await ledger.config() == result.config
    assert read_mint(endpoint.cluster.account(result.config.mint).data) == (900 * CYX, 6)
    assert (await ledger.wallet(bytes(PAYER.pubkey()))).micro_cyx == 900 * CYX
    assert SOL - lamports_of(endpoint.cluster, PAYER.pubkey()) < endpoint.cluster.rent(len(PLAN.elf)) + SOL // 50


@pytest.mark.parametrize("behavior", ["public", "all,drops=0.6,restarts=25"])
async def test_a_deployment_creates_its_mint_behind_a_public_endpoint(behavior, autojump_clock):
    async with public_chain(behavior, funded_cluster()) as endpoint:
        result = await deploy_network(connect(endpoint), PLAN, warn=print)
        assert (result.initialised_now, result.freeze_authority) == (True, None)
        assert endpoint.stats.dropped_transactions > 0 == endpoint.stats.rate_limited
        await assert_deployed_once(endpoint, result)
        again = await deploy_network(connect(endpoint), PLAN, warn=print)
        assert again == replace(result, transactions=0, initialised_now=False)


async def test_a_deployment_that_is_killed_again_and_again_with_transactions_in_flight_completes(autojump_clock):
    async with public_chain("public,rate-limit=0", funded_cluster()) as endpoint:
        kills = 0
        result = None
        while result is None:
            kills += 1
            with trio.move_on_after(min(12, 0.9 + 0.13 * kills)):
                result = await deploy_network(connect(endpoint), PLAN, warn=print)
        assert kills > 5
        await assert_deployed_once(endpoint, result)


@pytest.mark.slow
async def test_an_outage_is_waited_out_and_an_endless_one_is_reported(autojump_clock):
    async with public_chain("commitment", funded_cluster()) as endpoint:
        warnings = []

        def fail_at(chunk, down_s):
            return lambda done, of: endpoint.restart(down_s) if done == chunk and not warnings else None

        await deploy_network(connect(endpoint), PLAN, warn=warnings.append, progress=fail_at(20, 150))
        assert "resuming" in warnings[0]
        warnings.clear()
        other = replace(PLAN, program=wallet("other"))
        with pytest.raises(ChainUnreachable):
            await deploy_network(connect(endpoint), other, warn=warnings.append, progress=fail_at(20, 10**6))


async def test_a_freeze_authority_is_warned_of_and_other_terms_are_refused_unpaid(autojump_clock):
    async with public_chain("commitment", funded_cluster()) as endpoint:
        rpc = connect(endpoint)
        mint = wallet("mint")
        freezer = wallet("freezer").pubkey()
        warnings = []
        allocate, _ = create_mint(PAYER.pubkey(), mint.pubkey(), PAYER.pubkey(), await rpc.rent(MINT_BYTES))
        data = bytes([20, 6]) + bytes(PAYER.pubkey()) + b"\1" + bytes(freezer)
        initialise = Instruction(TOKEN_PROGRAM, data, [AccountMeta(mint.pubkey(), False, True)])
        await send_and_confirm(rpc, [allocate, initialise], [PAYER, mint])
        plan = replace(PLAN, terms=replace(PLAN.terms, mint=bytes(mint.pubkey())))
        result = await deploy_network(rpc, plan, warn=warnings.append)
        assert result.freeze_authority == bytes(freezer)
        assert str(freezer) in warnings[0]
        count = endpoint.cluster.transaction_count
        with pytest.raises(LocalError, match="different terms"):
            await deploy_network(rpc, replace(PLAN, elf=PLAN.elf + b"\1", upgrade=True), warn=print)
        assert endpoint.cluster.transaction_count == count


@pytest.mark.parametrize("killed_after_s", [3, 600])
async def test_closing_a_program_or_its_unfinished_upload_returns_the_rent(killed_after_s, autojump_clock):
    async with public_chain("commitment", funded_cluster()) as endpoint:
        rpc = connect(endpoint)
        with trio.move_on_after(killed_after_s):
            await deploy_network(rpc, PLAN, warn=print)
        assert lamports_of(endpoint.cluster, PAYER.pubkey()) < 0.8 * SOL
        await close_program(rpc, PAYER, PROGRAM.pubkey(), PLAN.elf)
        assert lamports_of(endpoint.cluster, PAYER.pubkey()) > 0.98 * SOL
