"""The bookkeeper gives notice on abandoned contracts, closes them and reclaims their rent, using only the chain."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio

from contract_model.chain import CONFIG, CYX, SLOT_S, ModelChain, ModelLedger
from cyxnode.ledger.journal import MemoryJournal
from cyxnode.protocol.contract.instructions import Claim, Close, Start
from cyxnode.protocol.contract.statements import award_message, job_id
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.limits.deal import UNFETCHED_KEPT_MS
from cyxnode.scheduler.buyer.bookkeeper import Bookkeeper, abandoned_from
from cyxnode.scheduler.buyer.log.job_log import read_job_log
from cyxnode.scheduler.contract.events import Named, Reached
from cyxnode.simulation.world.clock import VirtualClock
from support.market.chronicles import BOUND, PLACED, TERMS, tell, write

BUYER = KeyPair(b"b" * 32)
WORKER = KeyPair(b"w" * 32).node_id
JOB = job_id(BUYER.node_id, TERMS.number)
HOUR = 3_600


class Abandoned:
    """A started contract. The buyer's journal knows its job if it is `logged`."""

    def __init__(self, *, logged=True, **terms):
        self.chain = ModelChain()
        self.journal = MemoryJournal()
        self.chain.fund(BUYER.node_id)
        self.chain.fund(WORKER, stake=100 * CYX)
        program = self.chain.program
        self.before = self.purse
        terms = replace(TERMS, min_jury=0, fee=0, **terms)
        signature = BUYER.sign(award_message(CONFIG.genesis, program.program, BUYER.node_id, WORKER, terms))
        program.execute(WORKER, [Start(BUYER.node_id, terms, signature)])
        if logged:
            named_event = Named(genesis=CONFIG.genesis, program=program.program, job=JOB)
            write(self.journal, (PLACED, named_event, Reached("announced"), BOUND))
        self.worker = ModelLedger(self.chain, WORKER)
        self.books = Bookkeeper(ModelLedger(self.chain, BUYER.node_id), self.journal, VirtualClock())

    @property
    def purse(self):
        return self.chain.program.purse(BUYER.node_id)

    @property
    def contract(self):
        return self.chain.program.contracts.get(JOB)

    @property
    def sent(self):
        return [type(one).__name__ for signer, one in self.chain.sent if signer == BUYER.node_id]

    async def settle_at(self, slot):
        await trio.sleep((slot - self.chain.now()) * SLOT_S)
        return await self.books.settle_abandoned()


async def test_a_worker_absent_for_a_day_gets_notice_and_the_remainder_is_refunded(autojump_clock):
    scenario = Abandoned()
    await scenario.worker.submit(Claim(JOB, 1, 16, b"d" * 32))
    due = abandoned_from(scenario.contract, CONFIG.waits)
    assert 24 * HOUR < (due - scenario.chain.now()) * SLOT_S < 25 * HOUR
    assert await scenario.settle_at(due - 2) == [scenario.contract] and scenario.sent == []
    await scenario.settle_at(due + 1)
    closable = scenario.contract.notice_slot + CONFIG.waits.notice
    assert await scenario.settle_at(closable - 2) and scenario.sent == ["Notice"]
    assert await scenario.settle_at(closable + 1) == [] and scenario.sent == ["Notice", "Close"]
    job_log = read_job_log(scenario.journal, 1)
    assert job_log.account.money.cost_micro_cyx == scenario.before.balance - scenario.purse.balance == TERMS.price // 4
    assert scenario.contract.closed, "its account still tells the job where its result is"
    tell(job_log, 0, Reached("cancelled"))
    await scenario.books.settle_abandoned()
    assert scenario.contract is None


async def test_a_running_program_settles_an_abandoned_conversation_within_an_hour(autojump_clock):
    scenario = Abandoned(instalment=0)
    with trio.move_on_after(HOUR):
        await scenario.books.run()
    assert scenario.sent == ["Notice", "Close", "Release"]
    assert (scenario.purse.balance, scenario.purse.lamports) == (scenario.before.balance, scenario.before.lamports)


async def test_a_contract_without_a_result_is_released_at_once(autojump_clock):
    scenario = Abandoned()
    await scenario.worker.submit(Close(JOB))
    await scenario.books.settle_abandoned()
    assert (scenario.contract, scenario.purse.lamports) == (None, scenario.before.lamports)


@pytest.mark.parametrize("logged", [True, False], ids=["not fetched", "of another home"])
async def test_the_account_of_a_job_stays_while_its_result_is_kept(autojump_clock, logged):
    scenario = Abandoned(logged=logged)
    await scenario.worker.submit(Claim(JOB, 1, 64, b"d" * 32), Close(JOB))
    gone = scenario.chain.now() + round(UNFETCHED_KEPT_MS / 1_000 / SLOT_S)
    assert await scenario.settle_at(gone - 9) == [] and scenario.contract.closed
    await scenario.settle_at(gone + 9)
    assert scenario.contract is None


async def test_a_workers_bookkeeper_leaves_its_buyers_contracts_alone(autojump_clock):
    scenario = Abandoned()
    scenario.chain.program.purses[WORKER].newest = 1  # it has bought something once
    await trio.sleep(48 * HOUR)
    assert await Bookkeeper(scenario.worker, MemoryJournal(), VirtualClock()).settle_abandoned() == []
    assert scenario.chain.sent == []


@pytest.mark.parametrize(("terms", "instructions"), [({}, []), ({"instalment": 0}, ["Notice"])])
async def test_among_members_only_a_conversation_is_abandoned_after_30_days(autojump_clock, terms, instructions):
    scenario = Abandoned(**terms)
    scenario.books.members = SimpleNamespace(has_list=True)
    assert await scenario.settle_at(scenario.chain.now() + 30 * 24 * HOUR / SLOT_S) == [scenario.contract]
    assert scenario.sent == instructions
