"""A whole job on real nodes: auction, work, verification, payment and a receipt that anybody can check."""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import cache
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from cyxnode.client.requester.explanation import explain
from cyxnode.client.requester.summary import summarise
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.evidence.receipt import load_receipt, open_receipt, sign_receipt, verify_receipt
from cyxnode.scheduler.buyer.log.job_log import read_job_logs
from cyxnode.scheduler.buyer.log.phases import JobPhase
from cyxnode.scheduler.buyer.request import JobResult, JobUpdate, Stage
from cyxnode.simulation.world.world import BALANCE, STAKE, Peer, open_world
from support.market.laptop_world import open_laptop
from support.market.node_world import PLAN, add_nodes, sample_request

pytestmark = pytest.mark.slow


@cache
def completed_job() -> tuple[JobResult, Peer, list[JobUpdate], dict[str, int]]:
    """Run one job on eight nodes. Return its result, its buyer, its updates and each party's gain."""

    async def run_job() -> tuple[JobResult, Peer, list[JobUpdate], dict[str, int]]:
        updates: list[JobUpdate] = []
        async with open_world(PLAN) as world:
            await add_nodes(world, 8)
            buyer = world.new_peer("buyer", micro_cyx=BALANCE)
            await world.open_requester(buyer, updates.append)
            await trio.sleep(5)
            assert buyer.service is not None
            result = await buyer.service.submit(sample_request())
            await trio.sleep(10)
            gains = {}
            for peer in (buyer, *world.peers):
                purse = await world.ledger(peer.key).purse(peer.node_id)
                assert purse is not None
                gains[peer.name] = purse.balance + purse.stake - (BALANCE if peer is buyer else STAKE)
            return result, buyer, updates, gains

    return trio.run(run_job, clock=MockClock(autojump_threshold=0))


def test_a_job_pays_its_worker_and_jurors_within_seconds() -> None:
    result, _, updates, gains = completed_job()
    assert result.phase is JobPhase.SETTLED and result.result
    stages = {update.name: update.at_ms for update in updates if isinstance(update, Stage)}
    assert stages["paid"] - stages["claimed"] < 10_000
    assert len([update for update in updates if isinstance(update, Stage) and update.name == "claimed"]) == 1
    receipt = result.receipt
    assert receipt is not None and receipt["transactions"]["start"]
    paid = [name for name, gain in gains.items() if gain > 0]
    assert len(paid) == 5, "the worker and four jurors"
    assert -gains["buyer"] == sum(gains[name] for name in paid) + receipt["paid"]["treasury"]


async def test_presence_shows_when_a_busy_node_is_free_and_which_nodes_have_a_stake(autojump_clock: MockClock) -> None:
    async with open_laptop() as laptop:
        laptop.submit(sample_request(24_000))  # 20 minutes of work
        await laptop.reaches("started")
        await trio.sleep(10)
        presence = laptop.service.presence
        await presence.exchange.survey()
        free, busy = sorted({offer.free_at_ms for offer in presence.alive().values()})
        assert free == 0 and busy > laptop.peer.clock.unix_ms() + 1_000_000
        assert presence.state.staked == {peer.node_id for peer in laptop.world.peers}


def test_the_job_log_agrees_with_the_result() -> None:
    result, buyer, _, gains = completed_job()
    (job_log,) = read_job_logs(buyer.journal, 9)
    summary = summarise(job_log, running=False)
    assert (summary.job_id, summary.outcome, summary.cost_micro_cyx) == (result.name, "completed", -gains["buyer"])
    assert [phase.value for _, _, phase, _ in job_log.moves] == [
        "queued",
        "awarded",
        "running",
        "claimed",
        "carried",
        "settled",
    ]
    assert "the worker was paid" in explain(job_log, job_log.ended_at_ms, running=False).why


def test_a_receipt_verifies_after_a_json_round_trip() -> None:
    receipt = completed_job()[0].receipt
    assert receipt is not None
    loaded = load_receipt(json.dumps(receipt).encode())
    assert any("jurors signed their approval" in line for line in verify_receipt(loaded))
    settled = open_receipt(loaded)
    assert settled.award.fault == "" and settled.contract.units == settled.award.terms.units


def tampered_receipt(change: Callable[[dict[str, Any]], None], *, signed_anew: bool) -> dict[str, Any]:
    result, buyer, _, _ = completed_job()
    receipt: dict[str, Any] = json.loads(json.dumps(result.receipt))
    change(receipt)
    if not signed_anew:
        return receipt
    fields = {name: value for name, value in receipt.items() if name not in ("digests", "signature")}
    return sign_receipt(fields, buyer.key)


def more_paid(receipt: dict[str, Any]) -> None:
    receipt["paid"]["treasury"] += 1


def one_juror_less(receipt: dict[str, Any]) -> None:
    receipt["evidence"]["claims"][0]["approvals"].pop()


def other_claim_number(receipt: dict[str, Any]) -> None:
    receipt["evidence"]["claims"][0]["number"] += 1


def other_network(receipt: dict[str, Any]) -> None:
    receipt["network"]["program"] = receipt["network"]["genesis"]


@pytest.mark.parametrize("signed_anew", [False, True])
@pytest.mark.parametrize("change", [more_paid, one_juror_less, other_claim_number, other_network])
def test_not_even_its_buyer_can_change_a_receipt(change: Callable[[dict[str, Any]], None], signed_anew: bool) -> None:
    with pytest.raises(LocalError) as refused:
        verify_receipt(tampered_receipt(change, signed_anew=signed_anew))
    assert refused.value.field is not None and refused.value.field.startswith("receipt.")
