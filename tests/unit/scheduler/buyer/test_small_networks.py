"""A new private network sells from one provider on: with a jury where it has one, and otherwise unverified."""

from __future__ import annotations

from dataclasses import replace

import pytest
import trio

from cyxnode.client.network.membership import JOINED_INVITE_FILE, network_min_jury
from cyxnode.client.requester.estimate import estimate_of
from cyxnode.ledger.contracts.layout import LOCAL_PROGRAM_ID
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.evidence.receipt import open_receipt, verify_receipt
from cyxnode.protocol.limits.job import JUROR_RETURN_S
from cyxnode.protocol.units import parse_id
from cyxnode.scheduler.buyer.jury import choose_jury
from cyxnode.scheduler.buyer.quote import Quote
from cyxnode.simulation.world import world as world_module
from support.market.laptop_world import MACHINE, PRICE_PER_STEP, open_laptop
from support.market.node_world import add_nodes, sample_request
from support.network.invite_world import SAMPLE, write_invite

JOB = sample_request(1_200)  # two instalments


async def run_job(laptop, job=JOB):
    laptop.submit(job)
    return await laptop.result()


@pytest.mark.parametrize(
    ("least", "registered", "online", "workers", "min_jury", "missing", "only"),
    [
        (0, "", "", "", 0, 1, ""),
        (0, "a", "a", "a", 0, 1, "a"),
        (0, "a", "a", "ax", 0, 1, "a"),  # x gains nothing by not registering
        (0, "a", "a", "x", 1, 0, ""),
        (0, "ab", "ab", "a", 1, 0, ""),
        (0, "abcd", "abc", "abcd", 1, 0, ""),
        (0, "abcd", "ab", "abcd", 0, 1, ""),
        (1, "abcde", "ab", "ab", 1, 2, ""),
        (3, "ab", "ab", "ab", 3, 2, ""),
    ],
)
def test_a_jury_is_chosen_whenever_one_can_approve(least, registered, online, workers, min_jury, missing, only):
    choice = choose_jury(least, set(registered), set(online), set(workers))
    assert (choice.min_jury, choice.missing, choice.workers) == (min_jury, missing, set(only))


def test_only_this_networks_invite_lowers_the_minimum_jury(tmp_path):
    program = parse_id(SAMPLE.program, field="program")
    minimums = []
    for min_jurors in (20, 3, 0):
        write_invite(tmp_path / JOINED_INVITE_FILE, SAMPLE, min_jurors=min_jurors)
        minimums.append(network_min_jury(tmp_path, program))
    assert minimums == [3, 3, 0]
    assert network_min_jury(tmp_path, bytes(32)) == network_min_jury(tmp_path / "other", program) == 3
    assert [network_min_jury(tmp_path / "other", one, 0) for one in (LOCAL_PROGRAM_ID, bytes(32))] == [0, 3]


async def test_one_provider_sells_unverified_and_the_buyer_is_told_first(autojump_clock):
    async with open_laptop(1, min_jurors=0) as laptop:
        result = await run_job(laptop)
        names = [stage.name for stage in laptop.stages]
        assert names.index("not verified") < names.index("announced")
        assert result.money.cost_micro_cyx == 1_200 * PRICE_PER_STEP and not result.money.juror_fees_micro_cyx
        assert any(line.startswith("not verified") for line in verify_receipt(result.receipt))
        assert laptop.run.recorder.job_log.unverified
        estimate = estimate_of(laptop.service, Quote.of(JOB).with_jury(laptop.run.job.plan.quote.jury))
        assert not estimate.fees_micro_cyx and "not verified: no capable juror is online" in str(estimate)


@pytest.mark.slow
@pytest.mark.parametrize(("nodes", "signers"), [(2, 1), (3, 2)])
async def test_one_or_two_other_providers_are_the_jury(autojump_clock, nodes, signers):
    async with open_laptop(nodes, min_jurors=0) as laptop:
        receipt = (await run_job(laptop)).receipt
        assert (
            verify_receipt(receipt)
            and len(receipt["verified_by"]) == signers
            and not laptop.stage_details("not verified")
        )


@pytest.mark.slow
async def test_min_jurors_refuses_before_anything_is_paid(autojump_clock):
    async with open_laptop(2, min_jurors=0) as laptop:
        refusal = await run_job(laptop, JOB.with_terms(min_jurors=3))
        assert refusal.field == "min_jurors" and "start 2 more providers" in str(refusal) and not await laptop.spent()
        await add_nodes(laptop.world, 2, MACHINE)
        await trio.sleep(15)
        assert open_receipt((await run_job(laptop, JOB.with_terms(min_jurors=3))).receipt).award.terms.min_jury == 3


async def test_an_existing_network_keeps_its_minimum_jury(autojump_clock):
    async with open_laptop(2) as laptop:
        assert (await run_job(laptop)).phase.value == "unsold"
        assert "2 missing for a jury of at least 3" in str(await run_job(laptop, JOB.with_terms(min_jurors=1)))


async def test_a_worker_that_hides_the_others_is_verified_all_the_same(autojump_clock, monkeypatch):
    async with open_laptop(1, replace(MACHINE, rate=50_000), min_jurors=0) as laptop:
        await add_nodes(laptop.world, 1, MACHINE)
        liar = laptop.world.peers[0]
        monkeypatch.setattr(
            type(liar.node.presence.state), "apply_record", _ignore_records_of(liar.node.presence.state)
        )
        liar.node.presence.state.members.clear()
        await run_job(laptop)
        assert laptop.run.job.plan.request.terms.min_jury == 1 and laptop.worker() is not liar


def _ignore_records_of(presence):
    apply_record = type(presence).apply_record
    return lambda self, *arguments: self is not presence and apply_record(self, *arguments)


@pytest.mark.slow
@pytest.mark.parametrize(("off", "after_s", "signers"), [(1, 0, 2), (2, 0, 1), (2, 120, 1), (3, 0, 0)])
async def test_providers_that_are_switched_off_delay_the_next_job_only_until_their_registrations_expire(
    autojump_clock, off, after_s, signers
):
    async with open_laptop(4, private=True) as laptop:
        world = laptop.world
        buyer = laptop.peer
        job = sample_request(200)
        await world.open_requester(buyer, lambda update: None)
        await trio.sleep(5)
        usual_ms = (await buyer.service.submit(job)).receipt["completed_in_ms"]
        await buyer.service.presence.exchange.survey()
        for peer in world.peers[:off]:
            world.network.stall(peer.node_id, 10**6)  # no connection is reset, as after a power cut
            peer.scope.cancel()
        assert len(buyer.service.offers(job)) == 4, "they still look alive"
        await trio.sleep(after_s)
        began_s = trio.current_time()
        receipt = (await buyer.service.submit(job)).receipt
        delay_s = trio.current_time() - began_s - usual_ms / 1_000
        print(f"{off} off, ordered {after_s} s later: {delay_s:.1f} s longer")  # for docs/reference/figures.md
        assert not open_receipt(receipt).award.terms.quorum
        assert delay_s < {(2, 0): 150, (3, 0): 150 + JUROR_RETURN_S}.get((off, after_s), 60)
        assert verify_receipt(receipt) and len(receipt["verified_by"]) == signers


async def drop_off_the_network(laptop, juror, seconds):
    laptop.world.network.stall(juror.node_id, seconds)
    await trio.sleep(seconds)


async def lose_power(laptop, juror, seconds):
    laptop.world.kill(juror)
    await trio.sleep(seconds)
    await laptop.world.start(juror)


async def reboot(laptop, juror, seconds):
    await juror.node.registrar.retire()
    await lose_power(laptop, juror, seconds)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("go_away", "away_s", "ordered_after_s"),
    [
        (drop_off_the_network, 60, 1),
        (drop_off_the_network, 200, 1),
        (lose_power, 100, 1),
        (lose_power, 280, 200),  # Its registration has expired.
        (reboot, 120, 5),
    ],
)
async def test_a_job_waits_for_the_only_juror_while_that_is_briefly_away(
    autojump_clock, go_away, away_s, ordered_after_s
):
    async with open_laptop(2, private=True) as laptop:
        await trio.sleep(5)
        laptop.world.nursery.start_soon(go_away, laptop, laptop.world.peers[1], away_s)
        await trio.sleep(ordered_after_s)
        receipt = (await run_job(laptop, sample_request(200))).receipt
        assert verify_receipt(receipt) and len(receipt["verified_by"]) == 1
        assert "--no-jury" in laptop.stage_details("waiting")[0]


async def test_a_juror_that_leaves_after_the_quote_is_waited_for(autojump_clock):
    async def keep(result):
        """The test reads the result from what the run returns."""

    async with open_laptop(2, private=True) as laptop:
        service = await switched_off(laptop, 0)
        await trio.sleep(5)
        quote = await service.priced(sample_request(200))
        laptop.world.nursery.start_soon(reboot, laptop, laptop.world.peers[1], 200)
        await trio.sleep(5)
        with service.running(keep) as run:
            assert len((await run.run(quote)).receipt["verified_by"]) == 1


@pytest.mark.parametrize(("terms", "ordered_after_s"), [({}, JUROR_RETURN_S + 130), ({"no_jury": True}, 1)])
async def test_no_job_waits_for_a_juror_that_has_long_been_off_or_that_is_waived(
    autojump_clock, terms, ordered_after_s
):
    async with open_laptop(2, private=True) as laptop:
        laptop.world.kill(laptop.world.peers[1])
        await trio.sleep(ordered_after_s)
        receipt = (await run_job(laptop, sample_request(200).with_terms(**terms))).receipt
        assert not receipt["verified_by"] and not laptop.stage_details("waiting")


async def switched_off(laptop, count):
    for peer in laptop.world.peers[:count]:
        laptop.world.kill(peer)
    await laptop.world.open_requester(laptop.peer, lambda update: None)
    return laptop.peer.service


@pytest.mark.parametrize(("absent", "waits"), [(0, False), (1, False), (2, True), (9, True)])
def test_absent_jurors_delay_a_job_but_do_not_make_it_unverified(absent, waits):
    choice = choose_jury(0, set("abc"), set("abc"), set("abc"), absent=absent)
    assert (choice.min_jury, choice.awaits_expiry) == (1, waits)


async def test_an_absent_juror_does_not_count_if_its_registration_ends_before_the_first_claim(
    autojump_clock, monkeypatch
):
    monkeypatch.setattr(world_module, "WAITS", replace(world_module.WAITS, check_in=400))  # 160 s
    async with open_laptop(3, min_jurors=0) as laptop:
        service = await switched_off(laptop, 1)
        await trio.sleep(60)
        assert (await service.priced(sample_request(200))).jury.awaits_expiry
        assert not (await service.priced(sample_request(3_000))).jury.awaits_expiry
        assert len((await service.submit(sample_request(3_000))).receipt["verified_by"]) == 1


async def test_an_unverified_job_needs_no_uplink_for_jurors(autojump_clock):
    job = sample_request().with_size(state_bytes=60 * 10**6)  # 3,180 MB with a jury, and the uplink carries 2,700
    machine = replace(MACHINE, uplink_bytes_per_s=500_000, disk_mb=10_000)
    async with open_laptop(1, machine, min_jurors=0) as laptop:
        service = await switched_off(laptop, 0)
        quote = await service.priced(job)
        assert not quote.jury.min_jury and estimate_of(service, quote).duration_high_s == 8 + 120
        await add_nodes(laptop.world, 1, machine)
        await trio.sleep(15)
        with pytest.raises(LocalError, match="3,180 MB for jurors and buyer"):
            await service.priced(job)


async def test_every_claim_shows_its_jury_even_if_it_is_the_same(autojump_clock):
    async with open_laptop(2, min_jurors=0) as laptop:
        service = await switched_off(laptop, 0)
        events = []
        service.observe = events.append
        await service.submit(sample_request(1_200).with_terms(instalment_s=30))
    stages = [getattr(event, "name", "") for event in events]
    assert stages.count("seated") == stages.count("claimed") == 2
