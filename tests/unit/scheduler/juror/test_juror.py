"""What a juror refuses, and what cannot keep it from judging. Virtual time."""

from contextlib import asynccontextmanager

import pytest
import trio
from msgspec.structs import replace

from cyxnode.executor.inprocess.hash_chain import Misbehavior
from cyxnode.executor.inprocess.simulated import SimulatedCompute, SimulatedWork, simulated_order
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.errors import CyxError
from cyxnode.protocol.messages.deal import ByStep, ClaimFile, Summons
from cyxnode.protocol.messages.fields import Message
from cyxnode.protocol.order import encode_order
from cyxnode.protocol.ports.compute import Order
from cyxnode.scheduler.buyer.leaving import Why
from cyxnode.scheduler.contract import instalments
from cyxnode.scheduler.contract.records import StoredContract
from cyxnode.scheduler.juror import verification
from cyxnode.scheduler.wire.protocols import SUMMONS
from cyxnode.scheduler.worker.training import claim_writer
from support.market.deal_world import PAY, PRICE, deposit_of, is_seated, open_deals


async def refusal(world, **terms):
    """Why the worker gave up, and how many units were paid before."""
    contract = await (await world.start(instalments=3, follow=False, **terms)).closed(within_s=120)
    return world["worker"].reached("gave up")[0], contract.paid_units


@pytest.mark.parametrize(
    ("forge", "message"),
    [
        (lambda claim: {"previous": b"x" * 32}, "does not continue the last paid claim"),
        (lambda claim: {"spec_hash": b"x" * 32}, "does not continue the last paid claim"),
        (lambda claim: {"charged": 10}, "units charged do not match"),
        (lambda claim: {"state": claim["result"]}, "checkpoint has the wrong size"),
        (lambda claim: {"state": ClaimFile(**claim).previous}, "with its last state exactly if"),
        (lambda claim: {"result_bytes": 999}, "does not fit the order or its own result"),
    ],
    ids=["previous", "order", "charge", "size of the state", "no state", "size of the result"],
)
async def test_a_forged_claim_is_refused(autojump_clock, monkeypatch, forge, message):
    monkeypatch.setattr(claim_writer, "ClaimFile", lambda **claim: ClaimFile(**claim | forge(claim)))
    monkeypatch.setattr(StoredContract, "claims_after", lambda record, digest: list(record.claims))
    async with open_deals(worker=SimulatedCompute(lies=Misbehavior(quits=8))) as world:
        reason, paid = await refusal(world)
        assert message in reason and not paid


@pytest.mark.parametrize(
    ("forge", "terms", "message"),
    [
        (lambda saved: saved[1:], {}, "does not have the checkpoints that were ordered"),
        (lambda saved: saved[::-1], {}, "the checkpoint of unit 4 is not the claim's"),
        (lambda saved: (saved[0], cid_of(b"withheld")), {}, "verdicts/unavailable"),
        (lambda saved: saved, {"fetch_mb": 0}, "larger than the fee pays for"),
    ],
    ids=["left out", "swapped", "withheld", "not paid for"],
)
async def test_a_claim_is_paid_only_with_its_checkpoints(autojump_clock, monkeypatch, forge, terms, message):
    def forged(**claim):
        return ClaimFile(**claim | ({"by_step": ByStep(forge(claim["by_step"].saved))} if claim["by_step"] else {}))

    monkeypatch.setattr(claim_writer, "ClaimFile", forged)
    monkeypatch.setattr(verification, "BLOB_SLACK_BYTES", 400)
    order, blobs = simulated_order(30)
    async with open_deals() as world:
        order = Order(encode_order(replace(order, save_steps=4)), blobs)
        deal = await world.start(order, instalments=3, follow=False, **terms)
        await trio.sleep(40)
        assert deal.contract.claims and not deal.contract.paid_units
        assert message in f"{world[world.jurors[0]].node.party.counts} {world['worker'].reached('gave up')}"


async def test_a_state_blob_that_is_not_the_last_state_is_refused(autojump_clock, monkeypatch):
    last_state = claim_writer._last_state
    monkeypatch.setattr(claim_writer, "_last_state", lambda leaf, session: last_state(leaf - 1, session))
    async with open_deals() as world:
        reason, paid = await refusal(world)
        assert "is not the claim's last state" in reason and not paid


@pytest.mark.parametrize(
    ("forge", "message"),
    [
        (lambda claim: [], "does not lead to the last paid claim"),
        (lambda claim: [claim, claim], "does not continue the one before it"),
        (lambda claim: [replace(claim, approvals=claim.approvals[1:])], "lacks the approvals"),
        (lambda claim: [replace(claim, number=7)], "lacks the approvals"),
    ],
    ids=["empty", "doubled", "a signer is missing", "another number"],
)
async def test_a_forged_history_is_refused(autojump_clock, monkeypatch, forge, message):
    encode = instalments.encode_history
    monkeypatch.setattr(instalments, "encode_history", lambda claims: encode(forge(claims[0])))
    async with open_deals() as world:
        reason, paid = await refusal(world)
        assert message in reason and paid == 10


async def test_too_low_a_fee_is_refused_without_computing(autojump_clock):
    async with open_deals() as world:
        reason, paid = await refusal(world, fee=25_999)
        assert "the fee is below the 0.026" in reason and not paid
        assert not any(world[name].compute.judged for name in world.jurors)


async def test_a_juror_computes_for_no_longer_than_its_fee_pays(autojump_clock, monkeypatch):
    monkeypatch.setattr("cyxnode.protocol.limits.trade.JUDGING_MIN_S", 10)
    async with open_deals(juror=lambda: SimulatedCompute(judge_s=10**6)) as world:
        deal = await world.start()
        outcome = await deal.outcome(within_s=200)
        assert outcome.why is Why.UNVERIFIABLE and "longer than the fee pays for" in outcome.cause


@pytest.mark.parametrize("wrong", ["", "sender", "file", "number", "juror"])
async def test_only_the_worker_of_an_open_claim_gets_its_jurors_to_work(autojump_clock, wrong):
    async with open_deals() as world:
        deal = await world.start()
        await deal.until(is_seated)
        file = world["worker"].node.records.of(deal.job).claims[0].file
        world.kill("worker")
        await trio.sleep(1)
        await world.nursery.start(world._run, "worker")  # it does not resume its contract
        juror = await world.add("juror3") if wrong == "juror" else world["juror0"]
        wire = world["buyer" if wrong == "sender" else "worker"].node.party.wire
        stream = await wire.transport.open_stream(juror.me, SUMMONS)
        await stream.send(wire.seal(Summons(deal.job, 1 + (wrong == "number"), file + b"x" * (wrong == "file"))))
        with pytest.raises(CyxError) if wrong else trio.fail_after(1):
            await wire.receive(stream, Message, within_s=20)
        assert len(juror.node.juror.verifications) == (not wrong)


class StallingWork(SimulatedWork):
    async def copy(self, leaf, part):
        await trio.sleep_forever()


class Stalling(SimulatedCompute):
    """A worker that sends its jurors only keepalives."""

    @asynccontextmanager
    async def work(self, order):
        await trio.lowlevel.checkpoint()
        yield StallingWork(self, order)


async def test_stalled_claims_block_no_honest_claim(autojump_clock):
    async with open_deals() as world:
        for number in range(3):
            await world.add(f"outsider{number}", Stalling(unit_s=0.1))
            for _ in range(2):
                await world.start(worker=f"outsider{number}", follow=False)
        deal = await world.start()
        await deal.until(is_seated)
        assert sum(len(world[name].node.juror.verifications) for name in world.jurors) >= 12
        await deal.outcome(within_s=30)
        assert world.gains("worker") == (PAY,)


async def test_a_worker_that_withholds_its_checkpoints_loses_its_deposits_and_frees_its_jurors(autojump_clock):
    async with open_deals(worker=Stalling()) as world:
        deal = await world.start(judging_slots=100)
        await deal.outcome(within_s=600)
        assert world.gains("buyer", "worker") == (0, -2 * deposit_of(PRICE))
        await trio.sleep(31)
        assert not any(world[name].node.duties() for name in world.jurors)
