"""Language models share a card with jobs, jurors and the owner's programs."""

from __future__ import annotations

import pytest
import trio

from cyxnode.executor.limits import MODEL_IDLE_WANTED_S, MODEL_POLL_INTERVAL_S
from cyxnode.extensions.serving.models.kinds.ollama import OllamaSource, draft_ollama
from cyxnode.extensions.serving.models.record import write_record
from cyxnode.protocol.errors import DeviceBusy, TransientError
from cyxnode.protocol.pool_ids import model_pool
from cyxnode.protocol.slots import JobDemand
from support.serving.model_registries import names, used
from support.serving.ollama_script import Server
from support.serving.shared_gpu import GB, shared_gpu

POLLED_S = 2 * MODEL_POLL_INTERVAL_S


async def use(card, name, seconds=0.0):
    await used(card.registry, card.ids[name], seconds)


def fits(card, name):
    return card.registry.fits(model_pool(card.ids[name]))


async def test_a_model_gets_the_slot_and_its_idle_vram_counts_as_free(tmp_path, autojump_clock):
    async with shared_gpu(tmp_path, chat=9) as card, trio.open_nursery() as nursery:
        card.source.spare_size = 4 * GB
        await card.registry.refresh()
        empty_slot = card.capacity.slot()
        nursery.start_soon(use, card, "chat", 10)
        await trio.sleep(1)
        assert card.capacity.slot().spare_judging_mb == empty_slot.spare_judging_mb, "a load is not a game"
        await trio.sleep(5)
        placement = card.source.placements["chat"]
        assert (placement.gpu, placement.threads, placement.vram_bytes - placement.spare_bytes) == ("GPU-1", 6, 9 * GB)
        assert card.on_gpu == {"chat": 10.0}
        assert card.capacity.slot().vram_mb < 2_000
        await trio.sleep(60)
        assert card.source.loaded and card.capacity.slot() == empty_slot


async def test_a_large_model_spills_into_ram_and_embeddings_do_not_evict_it(tmp_path, autojump_clock):
    async with shared_gpu(tmp_path, large=20, embed=0.3, huge=28) as card:
        assert names(card.registry) == ["embed", "large"]
        for name in ["large", "embed"] * 3:
            await use(card, name, POLLED_S)
        assert (card.on_gpu, card.source.loads) == ({"large": 11.0, "embed": 0}, ["large", "embed"])
        assert card.source.placements["embed"].gpu == ""


async def test_overlapping_sessions_of_one_model_let_another_have_its_turn(tmp_path, autojump_clock):
    async def keep_using():
        while True:
            await use(card, "a", 8)

    async with shared_gpu(tmp_path, a=8, b=8) as card, trio.open_nursery() as nursery:
        for _ in range(2):
            nursery.start_soon(keep_using)
            await trio.sleep(5)
        with trio.fail_after(30):
            await use(card, "b")
        nursery.cancel_scope.cancel()


async def test_a_job_keeps_its_measured_memory_between_its_sessions(tmp_path, autojump_clock):
    async with shared_gpu(tmp_path, small=3, medium=6) as card:
        card.demand = JobDemand(2_000)
        async with card.work_session(5 * GB):
            assert fits(card, "small") and not fits(card, "medium")
            await use(card, "small")
        assert not fits(card, "medium")
        async with card.work_session(5 * GB):
            await trio.sleep(POLLED_S)
            assert card.on_gpu == {"small": 3.0}
        card.demand = JobDemand()
        assert fits(card, "medium")


async def test_a_load_in_progress_moves_to_ram_for_a_job_and_back_after_it(tmp_path, autojump_clock):
    async with shared_gpu(tmp_path, chat=9) as card:
        card.registry.prepare(card.ids["chat"])
        await trio.sleep(1)
        card.demand = JobDemand(10_000, is_starting=True)
        async with card.work_session(10 * GB):
            assert trio.current_time() == 1
            await trio.sleep(POLLED_S)
            assert card.on_gpu == {"chat": 0}
        card.demand = JobDemand()
        await trio.sleep(POLLED_S)
        await use(card, "chat")
        assert card.on_gpu == {"chat": 9.0}


async def test_a_juror_evicts_only_what_it_must_and_goes_before_the_next_response(tmp_path, autojump_clock):
    async with shared_gpu(tmp_path, chat=6) as card, trio.open_nursery() as nursery:
        room_for_juror = card.capacity.models.room_for_juror
        await use(card, "chat")
        async with room_for_juror(2_000, needs_gpu=True):
            assert card.on_gpu == {"chat": 6.0} and fits(card, "chat")
        async with room_for_juror(9_000, needs_gpu=True):
            assert not card.on_gpu and not fits(card, "chat")
        nursery.start_soon(use, card, "chat", 20)
        await trio.sleep(5)
        with pytest.raises(DeviceBusy):
            async with room_for_juror(9_000, needs_gpu=True):
                pass
        await trio.sleep(20)
        assert not card.on_gpu and not fits(card, "chat")
        async with room_for_juror(9_000, needs_gpu=True):
            pass
        assert fits(card, "chat")


@pytest.mark.parametrize(("taken_gb", "is_paused", "stays"), [(0.2, False, True), (2, False, False), (0, True, False)])
async def test_an_idle_model_gives_way_to_a_game_or_a_pause(tmp_path, autojump_clock, taken_gb, is_paused, stays):
    async with shared_gpu(tmp_path, chat=6) as card:
        await use(card, "chat")
        card.registry.set_paused(is_paused)
        with card.allocation(int(taken_gb * GB)):
            await trio.sleep(POLLED_S)
            assert bool(card.on_gpu) == stays


async def test_on_a_cpu_models_leave_a_job_its_ram(tmp_path, autojump_clock):
    async with shared_gpu(tmp_path, has_gpu=False, small=2, large=12) as card:
        card.demand = JobDemand(15_000)
        assert fits(card, "small") and not fits(card, "large")
        with pytest.raises(TransientError, match="other work leaves it"):
            await use(card, "large")
        await use(card, "small")
        card.demand = JobDemand(is_waiting_for_memory=True)
        await trio.sleep(MODEL_IDLE_WANTED_S + POLLED_S)
        assert not card.source.loaded


async def test_ollama_is_counted_and_unloads_for_a_job(tmp_path):
    server = Server()
    server.models[0] |= {"size": 6 * GB, "size_vram": 6 * GB}
    async with server.listening() as url:
        model = write_record(tmp_path, (await draft_ollama("tiny", url, "tiny", 1)).record).id
        async with shared_gpu(tmp_path, sources={"ollama": OllamaSource()}) as card:
            card.capacity._read_vram = lambda uuid: card.free_bytes - 6 * GB * server.loaded
            await used(card.registry, model)
            await card.registry.refresh()
            assert server.loaded and card.capacity.slot().vram_mb == 11_500
            card.demand = JobDemand(9_700)
            async with card.work_session(9 * GB):
                assert not server.loaded and not card.registry.fits(model_pool(model))
                with pytest.raises(TransientError, match="does not fit"):
                    await used(card.registry, model)
                assert not server.loaded
            card.demand = JobDemand()
            await used(card.registry, model)
            assert server.loaded
        assert not server.loaded, "a node that stops leaves nothing on the GPU"
