"""Which node gets a job with a lent folder, with real services in virtual time."""

from pathlib import Path

import msgspec
import pytest
import trio

from cyxnode.extensions.scripts.buyer import selling
from cyxnode.extensions.scripts.buyer.lenders import ask_for_folders
from cyxnode.extensions.scripts.buyer.secret_consent import check_consent
from cyxnode.protocol.errors import LocalError, RemoteError
from cyxnode.protocol.lent_mounts import LentMount
from cyxnode.protocol.limits.lending import FOLDERS_PER_JOB_MAX
from cyxnode.protocol.messages.lending import LentFolders, LentFoldersRequest
from cyxnode.protocol.order import decode_order, encode_order
from cyxnode.scheduler.buyer.auction.sellers import Sellers
from cyxnode.scheduler.buyer.log.phases import Outcome
from cyxnode.scheduler.buyer.terms import JobTerms
from cyxnode.scheduler.wire.protocols import LENT_FOLDERS
from support.market.group_world import until
from support.market.node_world import MACHINE
from support.market.script_world import open_script_group, sleeping_script

pytestmark = pytest.mark.slow
SCANS = {"scans": Path("/data/scans")}


def lent_script(seconds=10, name="scans", **fields):
    return sleeping_script(seconds, lent=(LentMount(name),), **fields)


async def test_a_job_waits_for_its_lender_although_another_node_is_free(autojump_clock):
    async with open_script_group(MACHINE, MACHINE) as (group, other, lender):
        lender.kind_host.consent.folders = SCANS | {"other": Path("/data/other")}
        jobs = [await group.detach(lent_script(seconds)) for seconds in (60, 61)]
        await until(lambda: all(job.contract.closed for job in jobs), 300)
        assert [launch.lent_folders for launch in lender.kind_host.sandbox.launches] == [SCANS, SCANS]
        assert not other.kind_host.sandbox.launches


async def test_without_a_lender_the_error_names_what_is_on_offer(autojump_clock):
    async with open_script_group(MACHINE, MACHINE) as (group, _, lender), group.command() as (service, _):
        with pytest.raises(LocalError, match="no node lends you scans; nothing is on offer"):
            await service.priced(lent_script())
        lender.kind_host.consent.folders = SCANS
        with pytest.raises(LocalError, match="no node lends you scan; on offer: scans at pc1"):
            await service.priced(lent_script(name="scan"))
        with pytest.raises(LocalError, match="no node that the job may run on lends you scans; on offer: scans at pc1"):
            await service.priced(lent_script(terms=JobTerms(sellers=Sellers(names=("pc0",)))))


async def test_lending_a_folder_does_not_entitle_a_member_to_secrets(autojump_clock):
    async with open_script_group() as (group, lender), group.command() as (service, _):
        lender.kind_host.consent.folders = SCANS
        quote = await service.priced(lent_script(secrets={"HF_TOKEN": "hf_1"}))
        with pytest.raises(LocalError, match="you have not allowed them to read HF_TOKEN"):
            check_consent(service, quote.request)


async def test_a_job_waits_for_a_known_lender_that_is_off(autojump_clock):
    async with open_script_group(MACHINE, MACHINE) as (group, other, lender):
        lender.kind_host.consent.folders = SCANS
        async with group.command() as (service, _):
            await service.priced(lent_script())
        await group.shut_down(lender)
        await trio.sleep(600)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(group.detach, lent_script(terms=JobTerms(wait_s=3_600)))
            await trio.sleep(300)
            await group.world.start(lender)
        await until(lambda: lender.kind_host.sandbox.launches)
        assert not other.kind_host.sandbox.launches


async def test_a_withdrawal_ends_the_queued_job_and_spares_the_running_one(autojump_clock):
    async with open_script_group() as (group, lender):
        lender.kind_host.consent.folders = SCANS
        running_job = await group.detach(lent_script(500))
        await until(lambda: lender.kind_host.sandbox.running)
        queued_job = await group.detach(lent_script(501))
        lender.kind_host.consent.folders = {}
        await until(lambda: queued_job.contract.closed, 15)
        assert "has withdrawn the lent folder scans" in (await queued_job.result()).reason
        await running_job.result()
        assert (running_job.log.outcome, queued_job.log.outcome) == (Outcome.COMPLETED, Outcome.FAILED)


async def test_a_node_declines_a_buyer_who_has_not_asked(autojump_clock, monkeypatch):
    async def unlimited(request, providers):
        return request

    monkeypatch.setattr(selling, "limited_to_lenders", unlimited)
    async with open_script_group() as (group, peer), group.command() as (service, run):
        result = await run.run(await service.priced(lent_script()))
        assert "its owner lends you no folder scans" in result.reason and not peer.kind_host.sandbox.launches


async def test_names_are_told_only_to_a_home_that_may_use_them(autojump_clock):
    async with open_script_group() as (group, lender), group.command() as (service, _):
        lender.kind_host.consent.folders = SCANS
        await service.priced(lent_script())
        wire = service.party.wire
        node = lender.key.node_id
        assert await ask_for_folders(wire, [node]) == {node: ("scans",)}
        assert (await wire.ask(node, LENT_FOLDERS, LentFoldersRequest(None), LentFolders)).message.names == ()


@pytest.mark.parametrize(
    "mounts",
    [
        [("../etc", "")],
        [("a/b", "")],
        [("a", "../outside")],
        [("a", "/usr")],
        [("a", ".")],
        [("a", "data"), ("b", "data/more")],
        [("a", "data"), ("b", "data")],
        [(f"n{number}", "") for number in range(FOLDERS_PER_JOB_MAX + 1)],
    ],
)
def test_an_order_cannot_name_another_place(mounts):
    fields = msgspec.msgpack.decode(encode_order(lent_script().order))

    def decode(mounts):
        return decode_order(msgspec.msgpack.encode(fields | {"lent": [{"name": n, "path": p} for n, p in mounts]}))

    assert decode([("a", "data"), ("b", "data2"), ("a", "")]).lent_names == ("a", "b")
    with pytest.raises(RemoteError, match="the order cannot be read"):
        decode(mounts)
