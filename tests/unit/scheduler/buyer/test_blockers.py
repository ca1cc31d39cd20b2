"""A job that waits says who can end that, and its cancellation is part of its stored plan."""

import pytest
import trio

from cyxnode.client.record.blockers import WORDINGS
from cyxnode.client.requester.summary import summarise
from cyxnode.scheduler.buyer.log.blocker import Blocker, BlockerCause, blocker_after, blocker_event
from cyxnode.scheduler.buyer.log.delays import Delay, delay_blocker
from cyxnode.scheduler.buyer.log.phases import JobPhase
from cyxnode.scheduler.contract.events import facts_of
from cyxnode.scheduler.contract.stage_facts import StageFacts
from support.market.laptop_world import open_laptop
from support.market.node_world import sample_request


@pytest.mark.parametrize("cause", BlockerCause)
def test_a_logged_blocker_is_read_back_until_it_ends(cause):
    blocker = Blocker.of(cause, "the detail", "founder")
    begin = blocker_event(blocker)
    end = blocker_event(None, blocker)
    assert blocker_after(None, begin.stage, begin.detail, facts_of(begin)) == blocker
    assert blocker_after(blocker, "seated", "", StageFacts()) == blocker
    assert blocker_after(blocker, end.stage, end.detail, facts_of(end)) is None
    assert WORDINGS[cause].waits_for


@pytest.mark.parametrize(
    ("stage", "cause"),
    [
        ("no jurors", "no jurors"),
        ("refused", "refused"),
        ("stopped", "stopped"),
        ("awaiting jury", "awaiting jury"),
        ("awaiting provider", "no provider"),
        ("worker paused", "paused"),
        ("paused", "unsold"),
        ("waiting", None),
    ],
)
def test_a_stage_of_release_0_6_has_its_blocker(stage, cause):
    blocker = blocker_after(None, stage, "", StageFacts())
    assert (blocker and blocker.cause) == cause


@pytest.mark.parametrize(
    ("fields", "waits_for", "actor"),
    [
        ({"state": "queued", "position": 2}, "", "time"),
        ({"state": "queued", "reason": "its owner paused it"}, "", "owner"),
        ({"state": "paused", "reason": "outside its hours", "starts_at_ms": 9}, "", "time"),
        ({"state": "paused", "reason": "a game is running"}, "", "owner"),
        ({"state": "downloading", "reason": "the hub does not answer"}, "hub", "time"),
        ({"state": "downloading", "reason": "the disk is full"}, "disk", "owner"),
    ],
)
def test_a_delay_without_a_known_end_needs_the_owner(fields, waits_for, actor):
    assert delay_blocker(Delay(heard_at_ms=0, **fields), waits_for).ended_by == actor


@pytest.mark.slow
async def test_a_cancellation_between_two_contracts_outlives_its_process(autojump_clock):
    async with open_laptop() as laptop:
        laptop.submit(sample_request(1_800))
        await laptop.reaches("claimed")
        for peer in laptop.world.peers:
            peer.node.offers.away = "its owner plays"
            peer.node.worker.hand_over("its owner plays")
        await laptop.reaches("awaiting provider")
        blocker = summarise(laptop.job_log, running=True).activity.blocker
        assert (blocker.cause, blocker.ended_by) == (BlockerCause.BUSY, "owner")
        laptop.run.job.request_stop()
        await laptop.kill()
        await trio.sleep(1)
        auction_count = len(laptop.job_log.jobs)
        assert not laptop.job_log.ended
        for peer in laptop.world.peers:
            peer.node.offers.away = ""
        laptop.resume()
        result = await laptop.result()
        assert (result.phase, len(laptop.job_log.jobs)) == (JobPhase.CANCELLED, auction_count)
        assert 0 < result.receipt["units"]["paid"] < 1_800
