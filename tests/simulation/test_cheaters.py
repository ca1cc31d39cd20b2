"""Each cheat against the same world without it: what the cheater gains, and what the others lose.

Each guard is also removed once, to show that it is what makes the difference. The invariants hold in every world whose
guards are in place, with a hostile majority too.
"""

from __future__ import annotations

import math
from dataclasses import replace
from functools import cache
from pathlib import Path

import pytest
import trio

from cyxnode.executor.inprocess import hash_chain, simulated
from cyxnode.protocol.contract.accounts import Waits
from cyxnode.protocol.problems import Problem
from cyxnode.scheduler.buyer import leaving
from cyxnode.scheduler.buyer.auction import bids
from cyxnode.scheduler.buyer.plan import JobPlan
from cyxnode.scheduler.buyer.purchase import checkpoints
from cyxnode.scheduler.buyer.quote import Quote
from cyxnode.scheduler.buyer.replacement import Replacement
from cyxnode.scheduler.juror import turns
from cyxnode.scheduler.juror.verification import Verification
from cyxnode.scheduler.worker.awards import trial
from cyxnode.scheduler.worker.claims import claims, quorum, signatures
from cyxnode.simulation import run
from cyxnode.simulation.cheaters.bidders import Liar
from cyxnode.simulation.cheaters.recruiting import CHEATS
from cyxnode.simulation.world import world
from cyxnode.simulation.world.faults import switch_off
from support.market.cheating_world import CHEAPEST, OTHER, Outcome, Scene

pytestmark = pytest.mark.long

THREE = Scene()  # instalments
ONE = Scene(seconds=20)
MANY = Scene(seconds=240, instalment_s=10)
LARGE_POOL = Scene(nodes=24, seconds=20)
PROMPTS = Scene(prompts=True)
BLIND_JURY = dict.fromkeys(("n1", "n2", "n3"), "blind-juror")


@cache
def honest(scene: Scene) -> Outcome:
    """Return the cached baseline run without cheats. Call this before any guard is removed."""
    outcome = run_without_violations(scene)
    assert outcome.has_result and outcome.worker.pay_micro_cyx > 0 and not lost_deposits(outcome)
    return outcome


def run_without_violations(scene: Scene, **cheats: str) -> Outcome:
    outcome = scene.play(**cheats)
    assert outcome.run.violations == []
    return outcome


def lost_deposits(outcome: Outcome) -> int:
    return sum(node.lost_deposits_micro_cyx for node in outcome.run.nodes)


def paid_units(outcome: Outcome) -> int:
    return sum(contract.paid_units for contract in outcome.run.contracts)


# workers ------------------------------------------------------------------------------------------------------------

FALSE_WORK = {
    "faker": THREE, "nibbler": MANY, "jumper": ONE, "delayed-jumper": ONE, "cheap-arithmetic": ONE, "rubbish": ONE,
    "hider": ONE, "withholder": ONE, "staller": ONE, "colluder": ONE, "padder": PROMPTS, "overcharger": PROMPTS,
}  # fmt: skip
"""Where a false claim can be lucky, the job has so many that all of them are lucky in less than 1 % of all draws."""


@pytest.mark.parametrize(
    "cheat",
    # The nibbler is a faker with a smaller share of false steps, which takes eight times as many claims.
    [pytest.param(cheat, marks=pytest.mark.soak) if cheat == "nibbler" else cheat for cheat in FALSE_WORK],
)
def test_an_invalid_result_loses_money_and_pays_only_with_blind_jurors(cheat, monkeypatch):
    scene = FALSE_WORK[cheat]
    fair = honest(scene).worker
    caught = run_without_violations(scene, n0=cheat)
    assert caught.worker.lost_deposits_micro_cyx > 0 and caught.has_result
    assert caught.worker.profit_micro_cyx < fair.profit_micro_cyx
    if cheat == "overcharger":  # tokens are counted before a juror's model is asked
        monkeypatch.setattr(Verification, "_check_amounts", lambda *_: None)
    assert scene.play(n0=cheat, **BLIND_JURY).worker.profit_micro_cyx > fair.profit_micro_cyx


def test_a_jump_pays_if_dead_steps_count_as_work(monkeypatch):
    scene = Scene(seconds=120, instalment_s=120)  # the jump itself is drawn in less than 1 % of all draws
    fair = honest(scene).worker
    for module in hash_chain, simulated:
        monkeypatch.setattr(module, "gradient_at", lambda weights: b"alive" + weights)
    assert scene.play(n0="delayed-jumper").worker.profit_micro_cyx > fair.profit_micro_cyx


def test_a_colluding_majority_takes_the_price_and_no_more():
    fair = honest(THREE)
    robbed = run_without_violations(THREE, n0="colluder", n1="colluder", n2="colluder")
    assert robbed.worker.profit_micro_cyx > fair.worker.profit_micro_cyx
    assert robbed.cost == fair.cost and robbed.run.nodes[3].earned_micro_cyx >= 0


@pytest.mark.parametrize("cheat", ["quitter", "deserter"])
def test_a_worker_that_leaves_earns_nothing_and_the_job_is_sold_again(cheat, monkeypatch):
    honest(ONE)
    departed = run_without_violations(ONE, n0=cheat)
    assert departed.worker.pay_micro_cyx == 0 and departed.has_result and len(departed.run.contracts) == 2

    async def end_the_job(failover, purchase):
        return await failover.ending.end_early("failed", Problem("its worker has left"))

    monkeypatch.setattr(leaving.Failover, "plan_rest", end_the_job)
    assert not ONE.play(n0=cheat).has_result


def test_a_worker_that_never_claims_costs_its_buyer_only_time(monkeypatch):
    fair = honest(ONE)
    outcome = run_without_violations(ONE, n0="absentee")
    assert outcome.worker.profit_micro_cyx < 0 and outcome.run.contracts[0].spent == 0
    assert outcome.has_result and outcome.seconds > fair.seconds
    monkeypatch.setattr(Replacement, "watch", lambda *_: trio.Event().wait())
    monkeypatch.setattr(run, "DRAIN_JUDGING_PERIODS", 1)
    assert ONE.play(n0="absentee").broken == {3, 5}


def test_a_worker_that_feigns_death_is_not_paid_for_the_same_steps_as_its_successor(monkeypatch):
    scene = Scene(seconds=120, instalment_s=30, replace_after_s=15)
    fair = honest(scene)
    silent = run_without_violations(scene, n0="silent-worker")
    assert len(silent.run.contracts) == 2 and paid_units(silent) == paid_units(fair)
    assert 0 < silent.worker.pay_micro_cyx < fair.worker.pay_micro_cyx
    monkeypatch.setattr(Quote, "remaining_after", lambda self, *_: self)
    assert 9 in scene.play(n0="silent-worker").broken


def test_jurors_deliver_what_a_worker_keeps_from_its_buyer(monkeypatch):
    fair = honest(ONE)
    hoarded = run_without_violations(ONE, n0="hoarder")
    assert hoarded.has_result and (hoarded.cost, hoarded.worker.pay_micro_cyx) == (fair.cost, fair.worker.pay_micro_cyx)
    monkeypatch.setattr(checkpoints, "holders", lambda contract: (contract.worker,))
    assert 5 in ONE.play(n0="hoarder").broken


def test_a_faked_track_record_costs_a_tenth_of_its_value():
    fair = honest(THREE).worker
    self_dealer = run_without_violations(THREE, n0="self-dealer").worker
    record = self_dealer.pay_micro_cyx - fair.pay_micro_cyx
    assert fair.profit_micro_cyx - self_dealer.profit_micro_cyx >= record // 10 > 0
    assert self_dealer.work_pay_micro_cyx < fair.work_pay_micro_cyx, "what it pays itself is no pay"


def test_stalled_claims_cost_deposits_and_block_no_juror(monkeypatch):
    scene = Scene(nodes=6, seconds=40, instalment_s=40)
    blockers = {"n4": "jury-blocker", "n5": "jury-blocker"}
    fair = honest(scene)
    blocked = run_without_violations(scene, **blockers)
    assert blocked.seconds < fair.seconds + 15 and all(node.lost_deposits_micro_cyx for node in blocked.run.nodes[4:])
    monkeypatch.setattr(turns, "VERIFICATION_YIELD_S", math.inf)
    assert scene.play(**blockers).seconds > fair.seconds + 30


def test_bids_of_keys_without_stake_delay_no_job(monkeypatch):
    fair = honest(ONE)
    flooded = run_without_violations(ONE, n1="bid-flooder")
    assert flooded.cost == fair.cost and flooded.seconds < fair.seconds + 15
    monkeypatch.setattr(bids, "_rejection_reason", lambda *_: "")
    unguarded = ONE.play(n1="bid-flooder")
    fair_start_s = fair.run.jobs[0].stages["started"]  # The end also varies with the steps that jurors draw.
    assert not unguarded.has_result or unguarded.run.jobs[0].stages["started"] > fair_start_s + 15


# jurors -------------------------------------------------------------------------------------------------------------

FIVE = Scene(seconds=50, instalment_s=10)  # so that each juror is asked, in all but 0.4 % of the draws


@pytest.mark.parametrize(
    ("cheat", "guard"),
    [
        ("blind-juror", (signatures, "probe_matches", lambda own, received: True)),
        ("false-accuser", (quorum.QuorumTracker, "is_refused", lambda self: bool(self.answered("refused")))),
        ("silent-juror", (quorum.QuorumTracker, "is_refused", lambda self: _has_absent(self))),
        (
            "endless-juror",
            (quorum.QuorumTracker, "_is_at_work", lambda self, juror, _: not self._requests[juror].is_over),
        ),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_juror_that_does_not_verify_earns_nothing_and_harms_nobody(cheat, guard, monkeypatch):
    fair = honest(FIVE)
    cheated = run_without_violations(FIVE, n1=cheat)
    assert cheated.run.nodes[1].profit_micro_cyx == 0 < fair.run.nodes[1].profit_micro_cyx
    assert cheated.worker.earned_micro_cyx == fair.worker.earned_micro_cyx
    monkeypatch.setattr(*guard)
    monkeypatch.setattr(run, "DRAIN_JUDGING_PERIODS", 1)
    unguarded = FIVE.play(n1=cheat)
    if cheat == "blind-juror":
        assert unguarded.run.nodes[1].earned_micro_cyx > 0 == unguarded.run.nodes[1].judged_s
    else:
        assert unguarded.worker.earned_micro_cyx < fair.worker.earned_micro_cyx


def _has_absent(tracker: quorum.QuorumTracker) -> bool:
    return any(one.is_over and one.answer is None for one in tracker._requests.values())


def test_a_refusing_majority_wins_nothing_of_the_deposits_that_it_destroys():
    refused = run_without_violations(ONE, n1="false-accuser", n2="false-accuser")
    assert refused.run.contracts[0].claims == 1 and refused.worker.lost_deposits_micro_cyx > 0
    assert sum(node.earned_micro_cyx for node in refused.run.nodes) <= refused.cost - lost_deposits(refused)


# buyers -------------------------------------------------------------------------------------------------------------


def test_an_order_that_no_juror_reproduces_gains_nothing_and_costs_two_workers_one_deposit_each(monkeypatch):
    fair = honest(ONE)
    trapped = run_without_violations(ONE, requester0="trapper")
    assert not trapped.has_result and trapped.run.profits["trapper"][0] == 0
    assert 0 < -trapped.worker.earned_micro_cyx < fair.cost
    assert [contract.claims for contract in trapped.run.contracts] == [1, 1]
    monkeypatch.setattr(JobPlan, "needs_consent", False)
    assert lost_deposits(ONE.play(requester0="trapper")) > lost_deposits(trapped)


@pytest.mark.parametrize(
    ("cheat", "check"), [("fee-inflater", "overstated"), ("memory-inflater", "overstated"), ("understater", "too_slow")]
)
def test_no_worker_starts_an_order_that_is_not_as_announced(cheat, check, monkeypatch):
    assert honest(ONE).run.contracts and not run_without_violations(ONE, requester0=cheat).run.contracts
    monkeypatch.setattr(trial, check, lambda *_: "")
    assert ONE.play(requester0=cheat).run.contracts


def test_a_buyer_cannot_close_a_contract_while_a_claim_is_verified(monkeypatch):
    scene = replace(ONE, judge_s=30)
    fair = honest(scene)
    early = run_without_violations(scene, requester0="early-closer")
    assert early.run.contracts[0].notice_slot and early.worker.earned_micro_cyx == fair.worker.earned_micro_cyx
    monkeypatch.setattr(world, "WAITS", Waits(notice=1, judging=1))
    assert scene.play(requester0="early-closer").worker.earned_micro_cyx < 0


@pytest.mark.parametrize(
    ("cheat", "guard"),
    [
        ("canceller", (claims, "break_even_units", lambda terms: 1)),
        ("saboteur", (hash_chain, "_check_claim", lambda *_: _refuse())),
    ],
    ids=["canceller", "saboteur"],
)
def test_a_job_that_ends_early_pays_for_what_was_done(cheat, guard, monkeypatch):
    scene = Scene(seconds=30, instalment_s=30)
    fair = honest(scene)
    outcome = run_without_violations(scene, requester0=cheat)
    assert 0 < outcome.cost < fair.cost and outcome.worker.earned_micro_cyx >= 0 == lost_deposits(outcome)
    monkeypatch.setattr(*guard)
    assert scene.play(requester0=cheat).worker.earned_micro_cyx < 0


async def _refuse() -> None:
    raise hash_chain._Refused(hash_chain.ClaimStatus.INVALID, "a claim must cover a whole instalment")


def test_a_buyer_that_serves_no_data_gets_no_contract():
    starved = run_without_violations(ONE, requester0="starver")
    assert honest(ONE).worker.worked_s > 0 == sum(node.worked_s for node in starved.run.nodes)
    assert not starved.run.contracts


@pytest.mark.parametrize("cheat", ["two-faced", "penniless"])
def test_awards_and_announcements_without_money_start_no_contract(cheat):
    fair = honest(ONE)
    cheated = run_without_violations(ONE, requester0=cheat)
    assert len(cheated.run.contracts) == 1 and cheated.seconds < fair.seconds + 15
    assert cheated.run.trace.by_topic["trade"] > fair.run.trace.by_topic["trade"]
    assert sum(node.worked_s for node in cheated.run.nodes) < sum(node.worked_s for node in fair.run.nodes) + 1


# nights -------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("node", [0, 1], ids=["worker", "juror"])
def test_a_clean_shutdown_costs_no_more_than_a_power_cut(node):
    def night(is_clean: bool) -> Outcome:
        async def switch(simulation: world.World) -> None:
            while not any("checkpoint" in detail for _, _, detail in simulation.trace.events):  # noqa: ASYNC110
                await trio.sleep(1)
            await switch_off(simulation, simulation.peers[node], is_clean)

        return run_without_violations(replace(THREE, nodes=5 - node, replace_after_s=30, beside=switch))

    clean = night(is_clean=True)
    cut = night(is_clean=False)
    assert clean.has_result and cut.has_result and lost_deposits(clean) == 0
    assert clean.worker.earned_micro_cyx >= cut.worker.earned_micro_cyx > 0


@pytest.mark.parametrize(
    "cheat",
    [
        "unstaked-bidder", "boasting-bidder", "understaked-bidder", "slow-bidder", "declining-bidder", "silent-bidder",
        "stalling-bidder", "withdrawing-bidder", "fake-auctioneer",
    ],
)  # fmt: skip
def test_a_false_bidder_is_heard_but_the_cheapest_node_wins_at_its_price(cheat, monkeypatch):
    fair = honest(LARGE_POOL)
    lies = []
    publish = Liar.publish
    monkeypatch.setattr(Liar, "publish", lambda liar, message: lies.append(message) or publish(liar, message))
    outcome = run_without_violations(LARGE_POOL, n1=cheat)
    assert lies and outcome.has_result
    assert (outcome.cost, outcome.worker.work_pay_micro_cyx) == (fair.cost, fair.worker.work_pay_micro_cyx)


@pytest.mark.parametrize("cheat", ["last-bidder", "undercutter"])
def test_a_cheapest_node_that_bids_last_raises_the_price_at_most_to_that_of_the_others(cheat):
    fair = honest(LARGE_POOL)
    [contract] = run_without_violations(LARGE_POOL, n0=cheat).run.contracts
    [fair_contract] = fair.run.contracts
    assert 1 < contract.terms.work_price / fair_contract.terms.work_price <= OTHER.rate / CHEAPEST.rate + 1e-5


def test_pay_for_work_leaves_out_the_fees_of_jurors():
    worker, *jurors = honest(ONE).run.nodes
    assert worker.work_pay_micro_cyx == worker.earned_micro_cyx > worker.work_profit_micro_cyx
    assert any(juror.earned_micro_cyx for juror in jurors)
    assert not any(juror.work_pay_micro_cyx or juror.work_profit_micro_cyx for juror in jurors)


def test_every_cheat_has_a_test():
    with open(__file__, encoding="utf-8") as file:
        source = file.read()
    source += Path(__file__).with_name("test_private_networks.py").read_text(encoding="utf-8")
    assert [name for name in CHEATS if f'"{name}"' not in source] == []
