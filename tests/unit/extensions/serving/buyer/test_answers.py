"""Inference jobs on real nodes: the buyer pays only for the tokens that were processed."""

from __future__ import annotations

from typing import Any

import pytest
from trio.testing import MockClock

from cyxnode.extensions.serving.buyer.asking import find_model, inference_request
from cyxnode.ledger.server.direct import DirectRpc
from cyxnode.ledger.wallet.receipts import chain_findings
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


async def run_job(network: Talkers) -> JobResult:
    providers = await find_model(network.service, "sim", nodes=len(network.nodes), judged=True)
    return await network.service.submit(inference_request(providers, TASK, JobTerms()))


async def test_short_completions_cost_their_tokens_plus_full_juror_fees(autojump_clock: MockClock) -> None:
    async with talkers() as network:
        result = await run_job(network)
        gains = {base58(node.party.me): await network.gain(node) for node in network.nodes.values()}
    assert result.phase is JobPhase.SETTLED and result.result and result.receipt and verify_receipt(result.receipt)
    replies = open_replies(result.result)
    terms = open_receipt(result.receipt).award.terms
    token_count = sum(reply.prompt_tokens + len(reply.tokens) for reply in replies)  # four bytes a token, as it counts
    assert len(replies) == 3 and token_count < max_billable_tokens(TASK) / 5
    price = terms.work_price * token_count / max_billable_tokens(TASK)
    fees = terms.price - terms.work_price
    assert price < result.money.cost_micro_cyx <= max(price + fees, 4.05 * terms.fee) + terms.price / terms.units
    assert gains[result.receipt["worker"]] >= 0.9 * price
    assert [gains[juror] for juror in result.receipt["verified_by"]] == [terms.fee] * 3
    assert result.money.prices_micro_cyx + result.money.juror_fees_micro_cyx == result.money.cost_micro_cyx


@pytest.mark.parametrize(("nodes", "verification"), [(1, "not verified"), (2, "approved by jurors")])
async def test_a_small_network_runs_inference_jobs(autojump_clock: MockClock, nodes: int, verification: str) -> None:
    async with talkers(nodes=nodes, min_jurors=0) as network:
        result = await run_job(network)
        assert result.receipt is not None
        findings = await chain_findings(result.receipt, network.service.party.ledger, DirectRpc(network.world.cluster))
    assert findings.lines[0].startswith(f"chain: paid in slot {result.receipt['transactions']['payment_slot']}, at 20")
    assert result.result and len(open_replies(result.result)) == 3 and result.receipt and verify_receipt(result.receipt)
    assert result.receipt["verification"] == verification and bool(result.money.juror_fees_micro_cyx) == (nodes > 1)


async def test_a_worker_that_overcharges_loses_its_deposit(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    claims = list[int]()

    def overcharge_once(*arguments: Any, fault: bool) -> int:
        claims.append(units_charged(*arguments, fault=fault))
        return claims[-1] + 100 * (len(claims) == 1)

    monkeypatch.setattr("cyxnode.scheduler.worker.training.claim_writer.units_charged", overcharge_once)
    async with talkers() as network:
        result = await run_job(network)
        gains = sorted([await network.gain(node) for node in network.nodes.values()])
    assert result.phase is JobPhase.SETTLED and [one.status for one in result.money.contracts] == ["refunded", "paid"]
    assert gains[0] < 0 <= gains[1] and gains[2] > 0, "one has lost, and others have worked or judged"
