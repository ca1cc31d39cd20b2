"""Tests `cyxnode evict` and `cyxnode pause --after-job` on a provider with a queue, in virtual time."""

import json

import msgspec
import pytest
import trio

from cyxnode.node.owner import eviction
from cyxnode.node.owner.enforcer import RuleEnforcer
from cyxnode.node.owner.eviction import EvictionAnswer, evict_by_prefix
from cyxnode.node.owner.pausing import AFTER_JOB_FILE
from cyxnode.node.owner.rules import PauseRule
from cyxnode.node.process import NodeProcess, ProcessRecord
from cyxnode.protocol.limits.deal import EVICTED_S
from cyxnode.protocol.order import continued, encode_order
from cyxnode.protocol.units import base58
from cyxnode.scheduler.worker.awards.evictions import check_not_evicted
from cyxnode.scheduler.worker.bidding.quoting import Unfit
from support.market.deal_world import make_private, open_deals
from support.market.node_world import sample_request
from support.market.queue_world import shared_machine
from support.processes.commands import assert_one_line, in_process

pytestmark = pytest.mark.slow
STEPS = 600  # 30 s


async def paid_units(machine, job):
    return (await machine.node.chain.read(job)).paid_units


@pytest.mark.parametrize("is_paused", [False, True])
async def test_an_evicted_job_is_paid_for_its_steps_and_does_not_come_back(autojump_clock, is_paused):
    async with shared_machine() as machine:
        buyer = await machine.buyer("ada")
        job = await machine.submit(buyer, sample_request(STEPS))
        next_job = await machine.submit(buyer)
        await trio.sleep(10)
        if is_paused:
            machine.pause()
            await trio.sleep(5)
        assert evict_by_prefix(machine.node, base58(job)[:6]) == EvictionAnswer((base58(job),), has_begun=True)
        await trio.sleep(10)
        assert [(entry.state, entry.ending) for entry in await machine.ask(buyer, job)] == [("closed", "evicted")]
        assert 150 < await paid_units(machine, job) < STEPS
        machine.resume()
        await machine.finish()
        assert machine.turns == [job, next_job]

        order = sample_request(STEPS).order
        rest = encode_order(continued(order, 200, order.train, 64))
        with pytest.raises(Unfit, match="another 24 h"):
            check_not_evicted(machine.node.party, buyer.node_id, rest)
        party = machine.node.party
    await trio.sleep(EVICTED_S)
    check_not_evicted(party, buyer.node_id, rest)


async def test_a_job_can_be_evicted_before_a_restarted_node_has_resumed_it(autojump_clock):
    async with open_deals(1) as world:
        await make_private(world)
        deal = await world.start(follow=False, instalments=2, min_jury=0, fee=0)
        await trio.sleep(25)
        world.kill("worker")
        await trio.sleep(1)
        await world.nursery.start(world._run, "worker")
        node = world["worker"].node
        node.pause({"cpu0": "its owner plays"}, ["cpu0"])
        assert evict_by_prefix(node, base58(deal.job)).has_begun
        await node.worker.resume()
        assert (await deal.closed()).paid_units == 15 + 8


async def test_a_queued_job_is_evicted_by_a_request_file_and_costs_nothing(autojump_clock, tmp_path):
    async with shared_machine() as machine:
        buyer = await machine.buyer("ada")
        machine.pause()
        job = await machine.submit(buyer)
        assert not evict_by_prefix(machine.node, "").matches
        request_path = tmp_path / eviction.RUN_FOLDER / f"request{eviction.REQUEST_SUFFIX}"
        request_path.parent.mkdir()
        request_path.write_text(base58(job)[:4])
        with trio.move_on_after(1):
            await eviction.serve_evictions(machine.node, tmp_path)
        answer = json.loads(request_path.with_suffix(eviction.ANSWER_SUFFIX).read_text())
        assert answer == {"matches": [base58(job)], "has_begun": False, "is_script": False, "has_ended": False}
        assert await machine.finish() == 0
        assert [entry.ending for entry in await machine.ask(buyer, job)] == ["evicted"]
        assert "evicted" in (await machine.detach(buyer, sample_request(20))).reason


def test_the_command_reports_the_answer_of_the_node(tmp_path, monkeypatch):
    def answer_requests(seconds):
        for path in folder.glob(f"*{eviction.REQUEST_SUFFIX}"):
            matches = tuple(job for job in ("abc", "abd") if job.startswith(path.read_text()))
            if path.name.startswith("buyer-"):
                matches = ("abc", "abd") if path.read_text() == "ada" else ()
            path.with_suffix(eviction.ANSWER_SUFFIX).write_bytes(msgspec.json.encode(EvictionAnswer(matches)))

    assert_one_line(in_process(tmp_path, "evict", "abc"), "name", 2)
    folder = tmp_path / "node" / eviction.RUN_FOLDER
    folder.mkdir(parents=True)
    monkeypatch.setattr(NodeProcess, "find", lambda process: ProcessRecord())
    monkeypatch.setattr(eviction.time, "sleep", answer_requests)
    assert_one_line(in_process(tmp_path, "evict", "x"), "job", 2)
    assert "abc, abd" in in_process(tmp_path, "evict", "ab").stderr
    assert in_process(tmp_path, "evict", "abd").stdout.startswith("evicted abd")
    assert "results of ada (2)" in in_process(tmp_path, "evict", "--results-of", "ada").stdout
    assert json.loads(in_process(tmp_path, "evict", "--results-of", "ada", "--json").stdout)["job_ids"] == [
        "abc",
        "abd",
    ]
    assert_one_line(in_process(tmp_path, "evict", "--results-of", "abd"), "results-of", 2)
    assert_one_line(in_process(tmp_path, "evict", "abd", "--results-of", "ada"), "job", 2)
    assert not list(folder.iterdir())


async def test_a_pause_after_the_job_lets_it_finish_despite_a_sleep_and_starts_no_other(autojump_clock, tmp_path):
    async with shared_machine() as machine:
        enforcer = RuleEnforcer(machine.node, None, [PauseRule(tmp_path)], lambda line: None)
        async with enforcer.running():
            buyer = await machine.buyer("ada")
            job = await machine.submit(buyer, sample_request(STEPS))
            next_job = await machine.submit(buyer)
            (tmp_path / AFTER_JOB_FILE).touch()
            await trio.sleep(5)
            await enforcer.release_device("the machine sleeps")
            assert not machine.provider.compute.sessions
            await trio.sleep(5)
            assert [entry.state for entry in await machine.ask(buyer)] == ["paused", "queued"]
            enforcer.reclaim_device("the machine sleeps")
            await trio.sleep(40)
            assert await paid_units(machine, job) == STEPS
            assert machine.turns == [job] and machine.node.offers.paused
            (tmp_path / AFTER_JOB_FILE).unlink()
            await machine.finish()
            assert machine.turns == [job, next_job]
