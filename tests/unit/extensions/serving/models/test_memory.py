"""Tests loading, evicting and reloading models, in virtual time."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from cyxnode.executor.limits import MODEL_IDLE_MAX_S, MODEL_MEMORY_WAIT_TIMEOUT_S, MODEL_POLL_INTERVAL_S, MODEL_RETRY_S
from cyxnode.extensions.serving.models.memory import LoadedModel, check_fits_budget, choose_evictions, idle
from cyxnode.extensions.serving.models.registry import open_registry
from cyxnode.protocol.errors import ExecutionFailed
from support.models.inference_models import ask
from support.serving.model_registries import CountingSource, names, register_models, used, warm

MIB = 1024**2


def test_eviction_is_lru_and_frees_only_what_is_needed() -> None:
    models = [
        LoadedModel(0, 40, 0, 3.0),
        LoadedModel(1, 40, 0, 1.0),
        LoadedModel(2, 10, 0, 2.0),
        LoadedModel(3, 0, 0, 0.0),
    ]
    assert choose_evictions(10, 100, models) == ()
    assert choose_evictions(11, 100, models) == (1,)
    assert choose_evictions(50, 100, models) == (1,)
    assert choose_evictions(55, 100, models) == (1, 2)
    assert choose_evictions(100, 100, models) == (1, 2, 0)
    busy = [LoadedModel(0, 40, 1, 0.0), LoadedModel(1, 40, 0, 1.0)]
    assert choose_evictions(60, 100, busy) == (1,)
    assert choose_evictions(61, 100, busy) is None
    assert idle(busy, 101.0, 100.0) == (1,)
    with pytest.raises(ExecutionFailed, match="it needs 2 MiB, but the memory limit for all models is 1 MiB"):
        check_fits_budget(MIB + 1, MIB)


async def test_models_stay_loaded_until_another_needs_their_memory(tmp_path: Path, autojump_clock: MockClock) -> None:
    source = CountingSource(a=5, b=5, c=6)
    ids = register_models(tmp_path, "abc")
    async with open_registry([tmp_path], {"gguf": source}, budget=10) as registry:
        for name in "abab":
            await used(registry, ids[name], 1.0)
        assert (source.loads, warm(registry)) == (["a", "b"], ["a", "b"])
        await used(registry, ids["a"])
        await used(registry, ids["c"])
        assert (source.loads, source.loaded) == (["a", "b", "c"], ["c"])
        await used(registry, ids["b"])
        assert (source.loaded, warm(registry), source.most) == (["b"], ["b"], 10)
    assert source.loaded == []


async def test_a_model_in_use_is_waited_for_but_not_for_ever(tmp_path: Path, autojump_clock: MockClock) -> None:
    source = CountingSource(a=6, b=6)
    ids = register_models(tmp_path, "ab")
    async with open_registry([tmp_path], {"gguf": source}, budget=10) as registry:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(used, registry, ids["a"], 50.0)
            await trio.sleep(1)
            await used(registry, ids["b"])
            assert 50 <= trio.current_time() < MODEL_MEMORY_WAIT_TIMEOUT_S
        async with trio.open_nursery() as nursery:
            nursery.start_soon(used, registry, ids["a"], 500.0)
            await trio.sleep(10)
            with pytest.raises(ExecutionFailed, match="cannot reserve 1 of 1 MiB of model memory: models in use"):
                await used(registry, ids["b"])
        assert source.most == 6
        await used(registry, ids["b"])


async def test_a_model_that_can_never_fit_is_refused_with_numbers(tmp_path: Path, autojump_clock: MockClock) -> None:
    source = CountingSource(a=30 * MIB)
    ids = register_models(tmp_path, "a")
    async with open_registry([tmp_path], {"gguf": source}, budget=10 * MIB) as registry:
        assert names(registry) == []
        assert "needs 30 MiB, but the memory limit for all models is 10 MiB" in registry.unavailable_reason(
            registry.served[0]
        )
        with pytest.raises(ExecutionFailed, match="30 MiB"):
            await used(registry, ids["a"])
        assert source.loads == []


async def test_idle_models_are_unloaded(tmp_path: Path, autojump_clock: MockClock) -> None:
    source = CountingSource(a=5, b=5)
    ids = register_models(tmp_path, "ab")
    async with open_registry([tmp_path], {"gguf": source}, budget=10) as registry, trio.open_nursery() as nursery:
        nursery.start_soon(used, registry, ids["a"], MODEL_IDLE_MAX_S + 100)
        await used(registry, ids["b"])
        await trio.sleep(MODEL_IDLE_MAX_S - 5)
        assert sorted(source.loaded) == ["a", "b"]
        await trio.sleep(MODEL_POLL_INTERVAL_S + 20)
        assert (source.loaded, warm(registry)) == (["a"], ["a"])


async def test_a_model_is_loaded_once_in_the_background(tmp_path: Path, autojump_clock: MockClock) -> None:
    source = CountingSource(a=5)
    ids = register_models(tmp_path, "a")
    async with open_registry([tmp_path], {"gguf": source}, budget=10) as registry:
        registry.prepare(ids["a"])
        registry.prepare(bytes(32))
        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(used, registry, ids["a"])
        assert (source.loads, source.prepared, warm(registry)) == (["a"], ["a"], ["a"])
        assert trio.current_time() < 4
        registry.prepare(ids["a"])
        await trio.sleep(1)
        assert (source.loads, source.prepared) == (["a"], ["a", "a"])


async def test_a_failed_load_is_retried_after_a_delay(tmp_path: Path, autojump_clock: MockClock) -> None:
    source = CountingSource(a=5)
    ids = register_models(tmp_path, "a")
    source.broken["a"] = ExecutionFailed("llama.cpp cannot load it")
    async with open_registry([tmp_path], {"gguf": source}, budget=10) as registry:
        registry.prepare(ids["a"])
        await trio.sleep(MODEL_RETRY_S / 2)
        assert (names(registry), source.loads) == ([], ["a"])
        assert registry.unavailable_reason(registry.served[0]) == "llama.cpp cannot load it"
        source.stamps["a"] = "another file"
        await trio.sleep(MODEL_POLL_INTERVAL_S)
        assert names(registry) == ["a"]
        with pytest.raises(ExecutionFailed, match="cannot load"):
            await used(registry, ids["a"])
        await trio.sleep(MODEL_RETRY_S + MODEL_POLL_INTERVAL_S)
        assert names(registry) == ["a"]
        del source.broken["a"]
        await used(registry, ids["a"])
        assert source.loads == ["a"] * 3


async def test_a_changed_file_and_a_dead_model_are_loaded_anew(tmp_path: Path, autojump_clock: MockClock) -> None:
    source = CountingSource(a=5)
    ids = register_models(tmp_path, "a")
    async with open_registry([tmp_path], {"gguf": source}, budget=10) as registry:
        await used(registry, ids["a"])
        source.stamps["a"] = "another file"
        await trio.sleep(MODEL_POLL_INTERVAL_S + 2)
        assert source.loaded == []
        async with registry.session(ids["a"], ask("Hello")) as session:

            async def emit(_: object) -> None:
                raise ExecutionFailed("the library has crashed")

            with pytest.raises(ExecutionFailed):
                await session.generate(emit)
        assert (source.loads, source.loaded) == (["a", "a"], [])
