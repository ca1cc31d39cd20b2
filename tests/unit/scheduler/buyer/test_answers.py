"""A job of prompts among real nodes: its buyer pays for the tokens that came, and for no others."""

from __future__ import annotations

from typing import Any

import pytest
from trio.testing import MockClock

from cyxnode.client.asking import find_model, inference_request
from cyxnode.ledger.server.direct import DirectRpc
from cyxnode.ledger.wallet.receipts import check_on_chain
from cyxnode.protocol.evidence.receipt import open_receipt, verify_receipt
from cyxnode.protocol.evidence.replies import open_replies
from cyxnode.protocol.inference import InferTask, max_billable_tokens
from cyxnode.protocol.units import base58
from cyxnode.scheduler.buyer.log.phases import JobPhase
from cyxnode.scheduler.buyer.request import JobResult
from cyxnode.scheduler.buyer.terms import JobTerms
from cyxnode.scheduler.contract.instalments import units_charged
from support.market.talkers_world import Talkers, talkers

pytestmark = pytest.mark.slow
TASK = InferTask(prompts=("Well", "So", "And then?"), num_predict=500)


async def bought(here: Talkers) -> JobResult:
    served = await find_model(here.service, "sim", nodes=len(here.nodes), judged=True)
    return await here.service.submit(inference_request(served, TASK, JobTerms()))


async def test_short_answers_pay_for_their_tokens_and_the_whole_fees(autojump_clock: MockClock) -> None:
    async with talkers() as here:
        done = await bought(here)
        gains = {base58(node.party.me): await here.gain(node) for node in here.nodes.values()}
    assert done.phase is JobPhase.SETTLED and done.result and done.receipt and verify_receipt(done.receipt)
    replies, terms = open_replies(done.result), open_receipt(done.receipt).award.terms
    came = sum(reply.prompt_tokens + len(reply.tokens) for reply in replies)  # four bytes a token, as it counts
    assert len(replies) == 3 and came < max_billable_tokens(TASK) / 5
    price, fees = terms.work_price * came / max_billable_tokens(TASK), terms.price - terms.work_price
    assert price < done.money.cost_micro_cyx <= max(price + fees, 4.05 * terms.fee) + terms.price / terms.units
    assert gains[done.receipt["worker"]] >= 0.9 * price
    assert [gains[juror] for juror in done.receipt["verified_by"]] == [terms.fee] * 3
    assert done.money.prices_micro_cyx + done.money.juror_fees_micro_cyx == done.money.cost_micro_cyx


@pytest.mark.parametrize(("nodes", "verification"), [(1, "not verified"), (2, "approved by jurors")])
async def test_a_small_network_sells_answers(autojump_clock: MockClock, nodes: int, verification: str) -> None:
    async with talkers(nodes=nodes, min_jurors=0) as here:
        done = await bought(here)
        assert done.receipt is not None
        findings = await check_on_chain(done.receipt, here.service.party.ledger, DirectRpc(here.world.cluster))
    assert findings[0].startswith(f"chain: paid in slot {done.receipt['transactions']['payment_slot']}, at 20")
    assert done.result and len(open_replies(done.result)) == 3 and done.receipt and verify_receipt(done.receipt)
    assert done.receipt["verification"] == verification and bool(done.money.juror_fees_micro_cyx) == (nodes > 1)


async def test_who_charges_for_more_loses_its_deposit(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    claims = list[int]()

    def once(*about: Any, fault: bool) -> int:
        claims.append(units_charged(*about, fault=fault))
        return claims[-1] + 100 * (len(claims) == 1)

    monkeypatch.setattr("cyxnode.scheduler.worker.training.claim_writer.units_charged", once)
    async with talkers() as here:
        done = await bought(here)
        gains = sorted([await here.gain(node) for node in here.nodes.values()])
    assert done.phase is JobPhase.SETTLED and [one.status for one in done.money.contracts] == ["refunded", "paid"]
    assert gains[0] < 0 <= gains[1] and gains[2] > 0, "one has lost, and others have worked or judged"
