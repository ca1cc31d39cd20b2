"""A group's provider downloads and loads a model at a hint, from a hub on loopback, within its owner's limits."""

import json
from contextlib import asynccontextmanager
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
import trio
from msgspec.structs import replace

from cyxnode.extensions.serving.provider.hosting import early_download
from cyxnode.extensions.serving.provider.hosting.early_download import EarlyDownloader
from cyxnode.extensions.serving.provider.hosting.repository import Repositories
from cyxnode.gateway.capture.process import CaptureProcess
from cyxnode.gateway.routing.market import Market
from cyxnode.gateway.runs.planning import ModelSlots, Planner
from cyxnode.prepare.spec import FinetuneSpec
from cyxnode.protocol.envelope.cid import CHUNK_BYTES
from cyxnode.protocol.errors import Refusal
from cyxnode.protocol.limits import hosting as limits
from cyxnode.protocol.messages.hosting import DownloadHint
from cyxnode.scheduler.buyer.download_hint import send_download_hint
from cyxnode.scheduler.buyer.terms import JobTerms
from cyxnode.scheduler.wire.protocols import DOWNLOAD_HINT
from support.harness.page_cache import evict, resident_bytes
from support.harness.patience import HANG_S, until
from support.hubs.hub_server import serving
from support.serving.hosting_market import BARE, market

pytestmark = pytest.mark.slow
HINT = DownloadHint(repository=BARE.repository, revision="main")
SIZE = 4 * CHUNK_BYTES


@pytest.fixture
def hub(tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "LOOKUP_TIMEOUT_S", HANG_S)
    monkeypatch.setattr(limits, "LOOKUP_COST_BYTES", 1_000)
    monkeypatch.setattr(limits, "HOSTING_POLL_S", 0.01)
    monkeypatch.setattr("cyxnode.scheduler.buyer.download_hint.FLOAT32", bytes(32))  # the pool of the market's node
    for name in ("tiny", "other"):
        folder = tmp_path / "hub/org" / name
        folder.mkdir(parents=True)
        (folder / "config.json").write_text(json.dumps({}))
        (folder / "model.safetensors").write_bytes(name[0].encode() * SIZE)
    with serving(tmp_path / "hub") as server:
        yield server


@asynccontextmanager
async def provider(hub, mode="auto", **options):
    async with market(hub, hub.folder.parent / "store", "none", **options) as here:
        node = here.node
        hubs = node.data.hub.hubs
        downloader = EarlyDownloader(node, hubs, mode)
        downloader.start()
        preparations = []
        node.compute.prepare = lambda: preparations.append(True)
        buyer = await here.buyer()

        async def hint(message=HINT):
            wire = buyer.party.wire
            await wire.deliver(node.party.me, DOWNLOAD_HINT, wire.seal(message), within_s=HANG_S)

        async def files(repository=BARE.repository):
            return (await Repositories(hubs, node.data).find(replace(BARE, repository=repository), lambda: None)).files

        async def idle():
            await until(lambda: not downloader.is_busy)

        yield SimpleNamespace(**locals(), weights=node.data.weights)


async def stalled_download(here, monkeypatch):
    """Send a hint, and hold its download until the returned event is set."""
    download = type(here.hubs[0]).download
    has_begun = trio.Event()
    may_continue = trio.Event()

    async def stalling(self, file, **options):
        has_begun.set()
        await may_continue.wait()
        async for piece in download(self, file, **options):
            yield piece

    monkeypatch.setattr(type(here.hubs[0]), "download", stalling)
    await here.hint()
    with trio.fail_after(HANG_S):
        await has_begun.wait()
    return may_continue


async def test_a_hint_starts_pytorch_and_brings_the_weights_onto_the_disk_and_into_ram(hub, monkeypatch):
    monkeypatch.setattr("cyxnode.p2p.store.store.PRELOAD_REPEAT_S", 0)
    async with provider(hub) as here:
        await send_download_hint(here.buyer, HINT, JobTerms())
        await here.idle()
        assert here.preparations
        files = await here.files()
        assert not here.weights.missing_bytes(files)
        assert not here.weights.reservations

        store = here.node.data.store
        cid = store.resolve(files[0].cid)
        path = hub.folder.parent / "store" / cid
        evict(path)
        here.node.pause({slot.name: "a game runs" for slot in here.node.compute.slots}, ())
        await here.node.preloader.load([(store, cid)])
        assert not resident_bytes(path, SIZE)
        here.node.pause({}, ())

        # The gateway's capture sends the second hint, which finds the weights on the disk.
        here.preparations.clear()

        async def capture(process, task):
            await until(lambda: here.preparations)
            await here.idle()

        monkeypatch.setattr(CaptureProcess, "capture", capture)
        monkeypatch.setattr(Planner, "_task", AsyncMock())
        runs = Mock(work_folder=lambda run: hub.folder.parent / run)
        await Planner(runs, "run", Market(here.buyer), ModelSlots(), print).capture(FinetuneSpec(model=BARE.repository))
        assert resident_bytes(path, SIZE) > SIZE // 2


async def test_a_market_neither_sends_nor_accepts_a_hint(hub):
    async with provider(hub, "all", members=False) as here:
        await send_download_hint(here.buyer, HINT, JobTerms())
        with pytest.raises(Refusal, match="only a member of a group"):
            await here.hint()
        assert not here.preparations and not hub.requests


async def test_a_paused_node_refuses(hub):
    async with provider(hub) as here:
        here.node.pause({slot.name: "a game runs" for slot in here.node.compute.slots}, ())
        with pytest.raises(Refusal, match="takes no jobs"):
            await here.hint()
        assert not here.preparations and not hub.requests


@pytest.mark.parametrize("obstacle", ["owner", "gated", "memory", "allowance", "missing", "cache"])
async def test_nothing_is_downloaded_beyond_the_limits(hub, monkeypatch, obstacle):
    hub.gated = {BARE.repository: "secret"} if obstacle == "gated" else {}
    if obstacle == "memory":
        monkeypatch.setattr(early_download, "HUB_BYTES_PER_MEMORY_BYTE", 0)
    mode = "adapters" if obstacle == "owner" else "auto"
    async with provider(hub, mode, token="secret", disk=2 * SIZE if obstacle == "cache" else 10**9) as here:
        cached_files = await here.files("org/other")
        await here.weights.fetch("earlier job", cached_files)
        here.weights.release("earlier job")
        if obstacle == "allowance":
            here.downloader._allowance.spend(2 * early_download.UNPAID_BYTES_PER_DAY)
        await here.hint(replace(HINT, revision="unknown") if obstacle == "missing" else HINT)
        await here.idle()
        assert here.weights.missing_bytes(await here.files()) == SIZE
        assert not here.weights.missing_bytes(cached_files)


@pytest.mark.parametrize("event", ["pause", "other job", "timeout"])
async def test_a_download_gives_way(hub, monkeypatch, event):
    monkeypatch.setattr(limits, "EARLY_DOWNLOAD_MAX_S", 0.1 if event == "timeout" else 10 * HANG_S)
    async with provider(hub) as here:
        await stalled_download(here, monkeypatch)
        if event == "pause":
            here.node.pause({slot.name: "a game runs" for slot in here.node.compute.slots}, ())
        elif event == "other job":
            here.weights.reserve("job", await here.files("org/other"))
        await here.idle()
        assert here.weights.reservations.keys() <= {"job"}


async def test_a_job_shares_the_download_beyond_its_limits_and_a_second_hint_is_ignored(hub, monkeypatch):
    async with provider(hub) as here, trio.open_nursery() as nursery:
        files = await here.files()
        may_continue = await stalled_download(here, monkeypatch)
        await here.hint(replace(HINT, repository="org/other"))
        here.weights.reserve("job", files)
        nursery.start_soon(here.weights.fetch, "job", files)
        here.downloader._allowance.spend(2 * early_download.UNPAID_BYTES_PER_DAY)
        await trio.sleep(10 * limits.HOSTING_POLL_S)
        assert here.downloader.is_busy
        may_continue.set()
        await until(lambda: not here.weights.missing_bytes(files))
        await here.idle()
        assert SIZE <= hub.sent_bytes < 2 * SIZE
