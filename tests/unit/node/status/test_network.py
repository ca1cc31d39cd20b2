"""The view of a network: who is online, busy, paused or missing, and what is said when chain or peers are down."""

from __future__ import annotations

import json
from contextlib import asynccontextmanager
from dataclasses import replace
from unittest.mock import patch

import pytest
import trio
from msgspec import structs

from cyxnode.cli.network.status import network_lines, with_home_names
from cyxnode.client.limits import MEMBERS_MAX, UNSTAKED_KEPT_MS
from cyxnode.client.network.roster import ROSTER_FILE, KnownMember, load_roster, remember
from cyxnode.common.text import plain_name
from cyxnode.node.network.homes import HomeRow, MembershipStatus
from cyxnode.node.status.bought import waits_for
from cyxnode.node.status.home import HomeReader
from cyxnode.node.status.limits import SURVEY_FRESH_S
from cyxnode.node.status.members import member_rows, waiting_job
from cyxnode.node.status.network import NetworkWatcher
from cyxnode.node.status.status import IdentityStatus, JobRow, NetworkStatus, Status
from cyxnode.protocol.errors import ChainUnreachable
from cyxnode.protocol.units import base58
from cyxnode.scheduler.peers.service import PresenceService
from cyxnode.scheduler.wire.wire import Wire
from cyxnode.simulation.world.world import BALANCE, STAKE, open_world
from support.market.chronicles import CONTRACT, PLACED, QUEUED, RUNNING, STATES, job_log_of
from support.market.node_world import MACHINE, PLAN, sample_request
from support.market.observed_nodes import inline
from support.processes.commands import in_process

NAMES = ("Ada", "Ada", "\x1b[2J\u202eevil<b>", "")


@asynccontextmanager
async def group(home):
    """Four providers, and the watcher of a buyer who runs no node."""
    async with open_world(PLAN) as world:
        for number, name in enumerate(NAMES):
            world.peers.append(peer := world.new_peer(f"node{number}", MACHINE, micro_cyx=STAKE))
            peer.settings = replace(peer.settings, display_name=name)
            await world.start(peer)
        await trio.sleep(5)
        ports = world.ports(world.new_peer("observer"))
        wire = Wire(ports.transport, ports.key, world.cluster.genesis_hash, ports.clock)

        def new_watcher():
            presence = PresenceService(wire, ports.randomness, world.bootstrap, None)
            return NetworkWatcher(home, presence=presence, ledger=ports.ledger)

        with patch.object(trio.to_thread, "run_sync", inline):
            async with ports.transport.run():
                yield world, new_watcher


async def surveyed(watcher, jobs=()):
    watcher.status(jobs)
    await watcher.survey_once()
    return watcher.status(jobs)


def states(world, found):
    by_node = {one.node: one.state for one in found.members}
    return [by_node[base58(peer.node_id)] for peer in world.peers]


async def test_members_are_online_paused_or_missing_under_their_names(autojump_clock, tmp_path):
    async with group(tmp_path) as (world, new_watcher):
        found = await surveyed(new_watcher())
        assert not found.problems and states(world, found) == ["online"] * 4
        assert [one.name for one in found.members] == ["Ada", "Ada", "·[2J·evil<b>", ""]
        assert all(one.juror and one.devices[0].memory_mb == 16_000 for one in found.members)

        world.peers[1].node.offers.away = "the owner has stopped work"
        off_ms = world.peers[0].clock.unix_ms()
        world.kill(world.peers[0])
        assert states(world, await surveyed(new_watcher()))[1] == "paused", "at once, not with the next gossip"
        await trio.sleep(120)
        found = await surveyed(new_watcher())
        assert states(world, found) == ["missing", "paused", "online", "online"]
        assert found.members[0].name == "Ada" and abs(found.members[0].last_seen_ms - off_ms) < 30_000
        text = "\n".join(network_lines(found))
        assert "1 missing, 2 online, 1 paused" in text and text.replace("\n", "").isprintable()

        (tmp_path / ROSTER_FILE).write_text("{")
        member = (await surveyed(new_watcher())).members[0]
        assert (member.state, member.name, member.juror) == ("missing", "", True), "the chain still knows it"
        assert off_ms - 60_000 < member.last_seen_ms <= off_ms + 30_000


async def test_an_open_job_names_its_busy_worker_and_then_its_jurors(autojump_clock, tmp_path):
    async with group(tmp_path) as (world, new_watcher):
        buyer = world.new_peer("buyer", micro_cyx=BALANCE)
        await world.open_requester(buyer, lambda update: None)
        world.nursery.start_soon(buyer.service.submit, sample_request(400))
        while not (worker := next((peer for peer in world.peers if peer.node.worker.runs), None)):  # noqa: ASYNC110
            await trio.sleep(0.5)
        ((job, run),) = worker.node.worker.runs.items()
        watcher = new_watcher()
        row = JobRow(job_id=base58(job), role="bought", status="detached", peer=base58(worker.node_id))
        found = await surveyed(watcher, [row])
        assert [one.node for one in found.members if one.state == "busy"] == [row.peer] == [*found.jobs[0].nodes]
        assert found.jobs[0].waits_for == "the worker's next instalment" and "job result" in found.jobs[0].fix
        remaining_members = tuple(member for member in found.members if member.node != row.peer)
        after_removal = network_lines(structs.replace(found, members=remaining_members))
        assert f"    {row.peer[:8]}: removed from the network" in after_removal

        for peer in world.peers:
            peer.compute.judge_s = 60
        while not (run.contract.claim and run.contract.claim.jury):  # noqa: ASYNC110
            await trio.sleep(0.5)
        (waiting,) = (await surveyed(watcher, [row])).jobs
        assert "jurors" in waiting.waits_for and {*waiting.nodes} == {*map(base58, run.contract.claim.jury)}


async def test_what_is_down_is_named_and_the_page_is_not_live(autojump_clock, tmp_path):
    async def unreachable(_):
        raise ChainUnreachable("connection refused")

    async with group(tmp_path) as (world, new_watcher):
        reader = HomeReader(tmp_path, network=(watcher := new_watcher()))
        assert not (await reader.status()).live, "nothing was checked yet"
        await watcher.survey_once()
        assert (await reader.status()).live
        await trio.sleep(SURVEY_FRESH_S)
        assert not (await reader.status()).live, "an old survey says nothing about now"

        await watcher.survey_once()
        own = IdentityStatus(name="node", address=base58(world.peers[0].node_id), is_node=True)
        status = reader.with_network(Status(at_ms=0, identities=(own,)), [])
        assert (status.live, status.outages) == (False, ("Your node is down",))
        assert states(world, status.network) == ["missing", *["online"] * 3], "before its peers notice"

        world.network.kill(next(iter(world.peers[0].node.presence.exchange.bootstrap_nodes)))
        with patch.object(type(watcher.ledger), "genesis", unreachable):
            reader.network = new_watcher()
            found = await surveyed(reader.network)
            status = await reader.status()
        assert (status.live, status.outages) == (False, ("The chain is down", "The bootstrap node is down"))
        assert "connection refused" in found.problems[0].text
        assert states(world, found) == ["online"] * 4, "they are found at their stored addresses"

        for peer in world.peers:
            world.kill(peer)
        await trio.sleep(60)
        assert states(world, await surveyed(new_watcher())) == ["unknown"] * 4, "this machine may be the one cut off"


def test_a_bought_job_says_what_it_waits_for():
    assert waits_for(job_log_of(QUEUED), running=True).startswith(
        "a bid (2 nodes too expensive: from 0.03 CYX here; 1 node"
    )
    assert waits_for(job_log_of(STATES["running"]), running=True) == "the worker's next claim"
    assert waits_for(job_log_of(STATES["running"]), running=False) == "you to resume it"
    assert waits_for(job_log_of(QUEUED), running=False) == "", "it has no contract"


def test_a_conversation_whose_process_has_exited_waits_for_its_worker():
    """`job explain` says the same. Unlike a training, a conversation has no result for `job result` to fetch."""
    job_log = job_log_of((structs.replace(PLACED, kind="converse"), *RUNNING[1:]))
    awaited = waits_for(job_log, running=False)
    assert awaited == "the worker to close the contract"
    row = JobRow(
        job_id="job",
        role="bought",
        kind="converse",
        what="a chat",
        status="detached",
        started_at_ms=0,
        waits_for=awaited,
    )
    job = waiting_job(row, CONTRACT, {})
    assert (job.waits_for, job.fix) == (awaited, "")
    assert "cyxnode job result" in waiting_job(structs.replace(row, kind="train"), CONTRACT, {}).fix


def test_a_member_without_a_display_name_is_shown_under_the_name_of_its_home():
    members = [KnownMember(node=bytes([key]) * 32, last_seen_ms=0, name=name) for key, name in ((1, ""), (2, "Ada"))]
    rows = member_rows(members, (), (), is_connected=True)
    home = HomeRow(name="lab", key="", enrolled_at_s=0, nodes=tuple(row.node for row in rows))
    membership = MembershipStatus(homes=(home,), removed=(), not_enrolled=())
    network = with_home_names(NetworkStatus(members=rows), membership)
    assert sorted(row.name for row in network.members) == ["Ada", "lab"]


def test_free_keys_neither_grow_the_roster_nor_displace_a_member(tmp_path):
    member = KnownMember(node=bytes(32), last_seen_ms=1, name="Ada", staked=True)
    free = [KnownMember(node=(key + 1).to_bytes(32, "big"), last_seen_ms=9) for key in range(4 * MEMBERS_MAX)]
    remember(tmp_path, b"chain", [member], 1)
    remember(tmp_path, b"chain", free, 9)
    assert len(stored := load_roster(tmp_path).members) == MEMBERS_MAX and member in stored
    assert remember(tmp_path, b"chain", [], 9 + UNSTAKED_KEPT_MS).members == (member,)
    assert not remember(tmp_path, b"another chain", [], 9).members


def test_members_with_one_name_and_similar_keys_differ():
    twins = [KnownMember(node=b"\x77" * 20 + bytes([last]) * 12, last_seen_ms=0, name="Ada") for last in (1, 2)]
    first, second = member_rows(twins, (), (), is_connected=True)
    assert first.node[:20] == second.node[:20] and first.short_id != second.short_id


def test_a_name_is_one_line_of_visible_text():
    assert plain_name(" Zoë's  東京 שלום ") == "Zoë's 東京 שלום"
    assert plain_name("a\u202e\u2066\u200b\n\x9bb" + "\u0301" * 30) == "a·····b" + "\u0301" * 3


@pytest.mark.parametrize("name", ["x" * 41, "a\x1b[31m", "a\u202eb", "a\nb"])
def test_a_node_refuses_a_name_that_others_would_not_see_as_written(tmp_path, name):
    result = in_process(tmp_path, "run", "--display-name", name)
    assert result.returncode == 2 and "display_name" in result.stderr


def test_a_home_without_a_network_is_told_to_join_one(tmp_path):
    text, as_json = (in_process(tmp_path, "network", "status", *flags) for flags in ((), ("--json",)))
    assert text.returncode == 4 and "cyxnode network join" in text.stdout
    assert json.loads(as_json.stdout)["problems"][0]["code"] == "no_network"
