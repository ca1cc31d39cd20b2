"""A whole job among real nodes: sold, worked at, judged, signed and paid; and the receipt that proves it to anybody."""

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
from cyxnode.scheduler.chronicle.chronicle import read_chronicles
from cyxnode.scheduler.chronicle.phases import JobPhase
from cyxnode.scheduler.job.wish import JobResult, News, Stage
from cyxnode.simulation.world.world import BALANCE, STAKE, Peer, open_world
from node_world import PLAN, add_nodes, wish

pytestmark = pytest.mark.slow


@cache
def journey() -> tuple[JobResult, Peer, list[News], dict[str, int]]:
    """What came of one job among eight nodes, its buyer, all that it was told, and who has gained what."""

    async def play() -> tuple[JobResult, Peer, list[News], dict[str, int]]:
        heard: list[News] = []
        async with open_world(PLAN) as world:
            await add_nodes(world, 8)
            buyer = world.new_peer("buyer", micro_cyx=BALANCE)
            await world.open_requester(buyer, heard.append)
            await trio.sleep(5)
            assert buyer.service is not None
            result = await buyer.service.submit(wish())
            await trio.sleep(10)
            gains = {}
            for peer in (buyer, *world.peers):
                purse = await world.ledger(peer.key).purse(peer.node_id)
                assert purse is not None
                gains[peer.name] = purse.balance + purse.stake - (BALANCE if peer is buyer else STAKE)
            return result, buyer, heard, gains

    return trio.run(play, clock=MockClock(autojump_threshold=0))


def test_a_job_is_paid_within_seconds_and_everybody_gains() -> None:
    result, _, heard, gains = journey()
    assert result.phase is JobPhase.SETTLED and result.result
    stages = {news.name: news.at_ms for news in heard if isinstance(news, Stage)}
    assert stages["paid"] - stages["claimed"] < 10_000
    assert len([news for news in heard if isinstance(news, Stage) and news.name == "claimed"]) == 1
    receipt = result.receipt
    assert receipt is not None and receipt["transactions"]["start"]
    paid = [name for name, gain in gains.items() if gain > 0]
    assert len(paid) == 4, "the worker and three jurors"
    assert -gains["buyer"] == sum(gains[name] for name in paid) + receipt["paid"]["treasury"]


async def test_what_a_worker_has_not_taken_yet_is_part_of_the_cost(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("cyxnode.scheduler.job.run.ENDED_WITHIN_S", 0)
    async with open_world(PLAN) as world:
        await add_nodes(world, 8)
        buyer = world.new_peer("buyer", micro_cyx=BALANCE)
        await world.open_requester(buyer, lambda news: None)
        await trio.sleep(5)
        assert buyer.service is not None
        # free keys must not keep these out of its sight
        assert buyer.service.presence.state.staked == {peer.node_id for peer in world.peers}
        await buyer.service.submit(wish())
        (told,) = read_chronicles(buyer.journal, 9)
    assert [one.cost > 0 for one in told.paid] == [True]


async def test_a_long_training_is_bought_in_stages(autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cyxnode.scheduler.purchase.stages.STAGE_S", 300.0)
    async with open_world(PLAN) as world:
        await add_nodes(world, 8)
        buyer = world.new_peer("buyer", micro_cyx=BALANCE)
        heard: list[News] = []
        await world.open_requester(buyer, heard.append)
        await trio.sleep(5)
        assert buyer.service is not None
        began_s, long, free_at_ms = trio.current_time(), wish(24_000), set[int]()  # 20 minutes of work

        async def look() -> None:
            await trio.sleep(100)
            assert buyer.service is not None
            await buyer.service.presence.exchange.survey()
            free_at_ms.update(offer.free_at_ms for offer in buyer.service.presence.alive().values())

        async with trio.open_nursery() as nursery:
            nursery.start_soon(look)
            result = await buyer.service.submit(long)
        free, busy = sorted(free_at_ms)
        assert free == 0 and busy > buyer.clock.unix_ms() - 600_000, "one node says until when it works"
        assert result.phase is JobPhase.SETTLED and result.receipt is not None
        assert trio.current_time() - began_s < 1_300, "no step was done twice"
        (told,) = read_chronicles(buyer.journal, 9)
    assert len(told.paid) == 4, "each part is paid by itself, also when it costs the same"
    assert sum(one.cost for one in told.paid) == pytest.approx(24_000_000, rel=0.01)
    assert all(one.ending == "paid" for one in told.paid)


def test_the_journal_tells_the_same_story() -> None:
    result, buyer, _, gains = journey()
    (told,) = read_chronicles(buyer.journal, 9)
    one = summarise(told, running=False)
    assert (one.job_id, one.status, one.cost_micro_cyx) == (result.name, "settled", -gains["buyer"])
    assert [phase.value for _, _, phase, _ in told.moves] == ["queued", "awarded", "running", "claimed", "settled"]
    assert "the worker was paid" in explain(told, told.ended_at_ms, running=False).why


def test_a_receipt_holds_for_anybody() -> None:
    receipt = journey()[0].receipt
    assert receipt is not None
    loaded = load_receipt(json.dumps(receipt).encode())
    assert any("3 jurors signed RIGHT" in line for line in verify_receipt(loaded))
    settled = open_receipt(loaded)
    assert settled.award.fault == "" and settled.contract.units == settled.award.terms.units


def changed(change: Callable[[dict[str, Any]], None], *, signed_anew: bool) -> dict[str, Any]:
    result, buyer, _, _ = journey()
    receipt: dict[str, Any] = json.loads(json.dumps(result.receipt))
    change(receipt)
    if not signed_anew:
        return receipt
    fields = {name: value for name, value in receipt.items() if name not in ("digests", "signature")}
    return sign_receipt(fields, buyer.key)


def more_paid(receipt: dict[str, Any]) -> None:
    receipt["paid"]["treasury"] += 1


def one_juror_less(receipt: dict[str, Any]) -> None:
    receipt["evidence"]["opinions"].pop()


def other_draw(receipt: dict[str, Any]) -> None:
    receipt["draw"]["draw"] += 1


def other_network(receipt: dict[str, Any]) -> None:
    receipt["network"]["program"] = receipt["network"]["genesis"]


@pytest.mark.parametrize("signed_anew", [False, True])
@pytest.mark.parametrize("change", [more_paid, one_juror_less, other_draw, other_network])
def test_not_even_its_buyer_can_change_a_receipt(change: Callable[[dict[str, Any]], None], signed_anew: bool) -> None:
    with pytest.raises(LocalError) as refused:
        verify_receipt(changed(change, signed_anew=signed_anew))
    assert refused.value.field is not None and refused.value.field.startswith("receipt.")
