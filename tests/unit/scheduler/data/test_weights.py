"""A job's hub files survive interruptions, and models share a small disk without deadlock or repeated downloads."""

import pytest
import trio

from cyxnode.p2p.store.backends import FolderStorage, MemoryStorage
from cyxnode.p2p.store.store import BlobStore
from cyxnode.protocol.envelope.cid import CHUNK_BYTES
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.limits.data import JUROR_DISK_WAIT_S, OVERTAKING_S
from cyxnode.protocol.ports.hub import HubFailed
from cyxnode.scheduler.data.hub import HubFetcher
from cyxnode.scheduler.data.weights import JobWeights
from cyxnode.simulation.world.clock import VirtualClock
from support.hubs.slow_hub import SlowHub

NIGHT_S = 10 * 3_600


@pytest.fixture
def hub():
    return SlowHub()


def start_node(hub, storage=None, chunks=12):
    clock = VirtualClock()
    return JobWeights(BlobStore(storage or MemoryStorage(), chunks * CHUNK_BYTES, clock), clock, HubFetcher([hub]), {})


async def fetch_for(seconds, weights, job, files):
    with trio.move_on_after(seconds) as timeout:
        await weights.fetch(job, files)
    assert timeout.cancelled_caught


async def is_intact(weights, hub, file):
    return await weights.store.read(weights.store.resolve(file.cid)) == hub.contents[file.path]


@pytest.mark.parametrize(
    ("damaged_offset", "sent_chunks"),
    [(None, 8), (CHUNK_BYTES + 5, 9), (8 * CHUNK_BYTES, 9), (9 * CHUNK_BYTES, 13)],
    ids=["intact", "a chunk", "a chunk's hash", "the file's length"],
)
async def test_a_restarted_node_downloads_only_what_is_missing_or_damaged(
    autojump_clock, hub, tmp_path, damaged_offset, sent_chunks
):
    file = hub.add()
    storage = FolderStorage(tmp_path)
    await fetch_for(5.5, start_node(hub, storage), "job", [file])
    if damaged_offset is not None:
        storage.write(*storage.lengths(), damaged_offset, b"damage")
    await trio.sleep(NIGHT_S)
    weights = start_node(hub, storage)
    weights.store.room()
    await weights.fetch("job", [file])
    assert await is_intact(weights, hub, file)
    assert hub.sent_chunks == sent_chunks


async def test_wrong_bytes_from_an_earlier_attempt_do_not_fail_the_job(autojump_clock, hub):
    file = hub.add()
    weights = start_node(hub)
    with weights.store.hub_files.resume(file) as partial_file:
        partial_file.write(0, bytes(CHUNK_BYTES))
    await weights.fetch("job", [file])
    assert await is_intact(weights, hub, file)


async def test_jobs_share_a_download_and_wait_for_a_hub_that_is_down(autojump_clock, hub):
    file = hub.add()
    weights = start_node(hub)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(weights.fetch, "first", [file])
        nursery.start_soon(weights.fetch, "second", [file])
        await trio.sleep(4.001)
        progress = weights.progress("first")
        assert progress == weights.progress("second")
        assert (progress.done_bytes, progress.total_bytes) == (4 * CHUNK_BYTES, file.size)
        assert progress.remaining_s == pytest.approx(4, abs=0.1)
        hub.is_down = True
        await trio.sleep(NIGHT_S)
        progress = weights.progress("first")
        assert (progress.waits_for, progress.bytes_per_s) == ("hub", 0)
        assert "HTTP 503" in progress.cause
        hub.is_down = False
    assert weights.progress("first") is None
    assert hub.sent_chunks == 8


async def test_permanent_failures_name_their_cause(autojump_clock, hub):
    weights = start_node(hub)
    with pytest.raises(HubFailed, match="--max-disk"):
        await weights.fetch("large", [hub.add(13)])
    file = hub.add()
    hub.contents[file.path] = bytes(file.size)
    with pytest.raises(HubFailed, match="does not match its hash"):
        await weights.fetch("job", [file])
    hub.contents.clear()
    with pytest.raises(HubFailed, match="HTTP 404"):
        await weights.fetch("job", [file])


class FillingStorage(MemoryStorage):
    is_full = False

    def free_bytes(self):
        return 0 if self.is_full else super().free_bytes()

    def write(self, name, start, data):
        if self.is_full:
            raise LocalError("No space left on device", field="disk")
        super().write(name, start, data)


async def test_a_download_continues_when_a_full_disk_has_space_again(autojump_clock, hub):
    file = hub.add()
    storage = FillingStorage()
    weights = start_node(hub, storage)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(weights.fetch, "job", [file])
        await trio.sleep(4.5)
        storage.is_full = True
        await trio.sleep(NIGHT_S)
        assert weights.progress("job").waits_for == "disk"
        storage.is_full = False
    assert await is_intact(weights, hub, file)
    assert hub.sent_chunks == 9


async def test_two_models_that_do_not_fit_together_are_each_downloaded_once(autojump_clock, hub):
    models = [[hub.add(4), hub.add(4)] for _ in range(2)]
    weights = start_node(hub)
    slot = trio.Lock()

    async def run_job(number):
        files = models[number % 2]
        await trio.sleep(number)
        await weights.fetch(number, files)
        async with slot:
            await trio.sleep(600)
            assert not weights.missing_bytes(files)
        weights.release(number)

    with trio.fail_after(6 * 600 + 60):
        async with trio.open_nursery() as nursery:
            for number in range(6):
                nursery.start_soon(run_job, number)
    assert hub.sent_chunks == 16


async def test_later_jobs_on_the_stored_model_cannot_starve_another_model(autojump_clock, hub):
    stored_model = [hub.add()]
    weights = start_node(hub)
    await weights.fetch("first", stored_model)
    await weights.fetcher.lend(stored_model[0], weights.store, weights.clock, ())
    await fetch_for(OVERTAKING_S + 1, weights, "other", [hub.add()])
    weights.reserve("late", stored_model)
    weights.release("first")
    assert weights.progress("other").waits_for == ""
    assert weights.progress("late").waits_for == "disk"


async def test_reserved_files_count_against_the_quota_until_they_are_released(autojump_clock, hub):
    file = hub.add()
    weights = start_node(hub)
    await fetch_for(2.5, weights, "job", [file])
    with pytest.raises(LocalError, match="do not fit"):
        await weights.store.put(bytes(5 * CHUNK_BYTES), until_ms=0)
    weights.release("job")
    await weights.store.put(bytes(11 * CHUNK_BYTES), until_ms=0)
    assert weights.missing_bytes([file]) == file.size


async def test_a_prefetch_gives_way_to_a_job(autojump_clock, hub):
    weights = start_node(hub)
    preemption = trio.CancelScope()
    with weights.reserved([hub.add()], preemption):
        weights.reserve("job", [hub.add()])
        assert preemption.cancel_called
    assert weights.progress("job").waits_for == ""


async def test_a_verification_displaces_only_a_job_that_waits_for_its_own_jurors(autojump_clock, hub):
    own_model = [hub.add()]
    judged_model = [hub.add()]
    weights = start_node(hub)
    await weights.fetch("job", own_model)
    with weights.reserved(judged_model) as verification:
        await fetch_for(2 * JUROR_DISK_WAIT_S, weights, verification, judged_model)
        weights.watch_jury("job", lambda: True)
        await weights.fetch(verification, judged_model)
    await weights.fetch("job", own_model)
    assert hub.sent_chunks == 24
