"""A registry of models in virtual time: what is offered, and when no longer."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from cyxnode.executor.limits import MODEL_FAILURES_MAX, MODEL_POLL_INTERVAL_S, MODEL_RETRY_S
from cyxnode.extensions.serving.models.record import remove_record, write_record
from cyxnode.extensions.serving.models.registry import open_registry
from cyxnode.protocol.errors import ExecutionFailed, LocalError, TransientError
from cyxnode.protocol.limits.compute import MODELS_OFFERED_MAX
from support.models.inference_models import Heard, ask
from support.serving.model_registries import BACKEND, CountingSource, gguf_record, names, register_models, used


async def test_offers_match_their_records(tmp_path: Path, autojump_clock: MockClock) -> None:
    source = CountingSource(b=5, a=5)
    ids = register_models(tmp_path, "ba")
    async with open_registry([tmp_path], {"gguf": source}, budget=10) as registry:
        first, second = registry.offers()
        assert (first.name, first.model, first.backend) == ("a", ids["a"], BACKEND.execution_class)
        assert (first.price, first.quantisation) == (2_000, "Q4_1")
        assert (first.warm, first.tokens_per_s_micro, second.name) == (False, 0, "b")


async def test_a_registry_that_works_ahead_loads_what_fits_beside_the_rest(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    source = CountingSource(a=4, b=4, c=4)
    ids = register_models(tmp_path, "abc")
    async with open_registry([tmp_path], {"gguf": source}, budget=10, ahead=True) as registry:
        await trio.sleep(2 * MODEL_POLL_INTERVAL_S - 1)
        assert source.loaded == ["a", "b"], "nothing goes for what nobody has asked for"
        await used(registry, ids["c"])
        await trio.sleep(2 * MODEL_POLL_INTERVAL_S)
        assert source.loads == ["a", "b", "c"], "each is loaded ahead once"


async def test_an_untested_model_is_measured_by_a_short_prompt_alone(tmp_path, autojump_clock):
    model = register_models(tmp_path, "a")["a"]
    async with open_registry([tmp_path], {"gguf": CountingSource(a=5)}, budget=10) as registry:
        async with registry.session(model, ask("Good or bad? " * 3, num_predict=1)) as session:
            await session.generate(Heard())
        async with registry.session(model, ask("Hello")) as session:
            async with registry.session(model, ask("Hi")):
                await session.generate(Heard())
            assert not registry.offers()[0].tokens_per_s_micro
            (claim,) = await session.generate(Heard())
            assert (await session.check(claim)).ok
        assert [(offer.warm, offer.tokens_per_s_micro) for offer in registry.offers()] == [(True, 1_000_000)]


async def test_a_slow_response_does_not_move_the_price(tmp_path, autojump_clock):
    model = write_record(tmp_path, gguf_record("a", price=0, tokens_per_s_micro=4_000_000)).id
    async with open_registry([tmp_path], {"gguf": CountingSource(a=5)}, budget=10) as registry:
        price = registry.offers()[0].price
        async with registry.session(model, ask("Hello")) as session:
            await session.generate(Heard())
        assert registry.offers()[0].price == price


async def test_an_unavailable_model_is_not_offered_until_it_returns(tmp_path: Path, autojump_clock: MockClock) -> None:
    source = CountingSource(a=5, b=5)
    ids = register_models(tmp_path, "ab")
    async with open_registry([tmp_path], {"gguf": source}, budget=10) as registry:
        source.down["a"] = TransientError("no model server answers at http://x (fix: ollama serve)")
        await trio.sleep(MODEL_POLL_INTERVAL_S + 1)
        assert names(registry) == ["b"]
        assert "ollama serve" in registry.unavailable_reason(registry.served[0])
        with pytest.raises(ExecutionFailed, match="currently unavailable: no model server"):
            await used(registry, ids["a"])
        del source.down["a"]
        await trio.sleep(MODEL_POLL_INTERVAL_S)
        assert names(registry) == ["a", "b"]
        await used(registry, ids["a"])


async def test_a_server_that_fails_in_a_session_has_no_offer(tmp_path: Path, autojump_clock: MockClock) -> None:
    ids = register_models(tmp_path, "a")
    async with open_registry([tmp_path], {"gguf": CountingSource(a=5)}, budget=10) as registry:

        async def emit(_: object) -> None:
            raise TransientError("the model server has been silent")

        with pytest.raises(TransientError):
            async with registry.session(ids["a"], ask("Hello")) as session:
                await session.generate(emit)
        assert names(registry) == []
        await trio.sleep(MODEL_POLL_INTERVAL_S + 1)
        assert names(registry) == ["a"]


async def test_one_slow_request_does_not_end_other_sessions(tmp_path: Path, autojump_clock: MockClock) -> None:
    ids = register_models(tmp_path, "a")
    async with open_registry([tmp_path], {"gguf": CountingSource(a=5)}, budget=10) as registry:

        async def emit(_: object) -> None:
            raise TransientError("the model server has been silent")

        async with registry.session(ids["a"], ask("Hello")) as other:
            with pytest.raises(TransientError):
                async with registry.session(ids["a"], ask("Hello")) as session:
                    await session.generate(emit)
            assert names(registry) == ["a"]
            assert await other.generate(Heard())


async def test_a_model_that_fails_again_and_again_has_no_offer_for_a_while(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    source = CountingSource(a=5)
    ids = register_models(tmp_path, "a")
    died = ExecutionFailed("the worker process was ended by SIGABRT")
    async with open_registry([tmp_path], {"gguf": source}, budget=10) as registry:

        async def fail(times: int) -> None:
            source.crashes["a"] = died
            for _ in range(times):
                with pytest.raises(ExecutionFailed, match="SIGABRT"):
                    await used(registry, ids["a"])
            del source.crashes["a"]

        await fail(MODEL_FAILURES_MAX - 1)
        await used(registry, ids["a"])
        await fail(MODEL_FAILURES_MAX)
        source.crashes["a"] = died
        await trio.sleep(MODEL_POLL_INTERVAL_S)
        assert "SIGABRT" in registry.unavailable_reason(registry.served[0])
        loads = len(source.loads)
        await trio.sleep(MODEL_RETRY_S - MODEL_POLL_INTERVAL_S)
        assert (names(registry), len(source.loads)) == ([], loads)
        source.crashes.clear()
        await trio.sleep(2 * MODEL_POLL_INTERVAL_S)
        await used(registry, ids["a"])


async def test_prompts_that_crash_a_model_do_not_withdraw_its_offer(tmp_path: Path, autojump_clock: MockClock) -> None:
    source = CountingSource(a=5)
    ids = register_models(tmp_path, "a")
    async with open_registry([tmp_path], {"gguf": source}, budget=10) as registry:

        async def emit(_: object) -> None:
            raise ExecutionFailed("the worker process was ended by SIGABRT")

        for _ in range(3 * MODEL_FAILURES_MAX):
            with pytest.raises(ExecutionFailed, match="SIGABRT"):
                async with registry.session(ids["a"], ask("Hello")) as session:
                    await session.generate(emit)
            await trio.sleep(MODEL_POLL_INTERVAL_S)
            assert names(registry) == ["a"]


async def test_the_folder_may_change_while_the_node_runs(tmp_path: Path, autojump_clock: MockClock) -> None:
    source = CountingSource(a=5, b=5)
    ids = register_models(tmp_path, "a")
    async with open_registry([tmp_path], {"gguf": source}, budget=10) as registry:
        register_models(tmp_path, "b")
        write_record(tmp_path, gguf_record("a", price=7))
        await trio.sleep(MODEL_POLL_INTERVAL_S + 1)
        assert [(offer.name, offer.price) for offer in registry.offers()] == [("a", 7), ("b", 2_000)]
        async with registry.session(ids["a"], ask("Hello")) as session:
            remove_record(registry.served[0].registered)
            await trio.sleep(MODEL_POLL_INTERVAL_S + 1)
            assert names(registry) == ["b"]
            assert source.loaded == ["a"]
            assert len(await session.generate(Heard())) == 1
        assert source.loaded == []
        with pytest.raises(ExecutionFailed, match="does not serve the model"):
            await used(registry, ids["a"])


async def test_the_number_of_offers_is_limited(tmp_path: Path, autojump_clock: MockClock) -> None:
    many = "abcdefghij"
    register_models(tmp_path, many)
    async with open_registry([tmp_path], {"gguf": CountingSource(**dict.fromkeys(many, 1))}, budget=10) as registry:
        assert names(registry) == list(many[:MODELS_OFFERED_MAX])
        assert "8 models at most" in registry.unavailable_reason(registry.served[-1])
        assert registry.unavailable_reason(registry.served[0]) == ""


async def test_an_earlier_folder_decides_about_the_price(tmp_path: Path, autojump_clock: MockClock) -> None:
    write_record(tmp_path / "own", gguf_record("a", price=1))
    register_models(tmp_path / "shared", "ab")
    folders = [tmp_path / "own", tmp_path / "none", tmp_path / "shared"]
    async with open_registry(folders, {"gguf": CountingSource(a=1, b=1)}, budget=10) as registry:
        assert [(offer.name, offer.price) for offer in registry.offers()] == [("a", 1), ("b", 2_000)]


async def test_unknown_models_bad_tasks_and_missing_backends_are_reported(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    source = CountingSource(a=5)
    ids = register_models(tmp_path, "a")
    async with open_registry([tmp_path], {"gguf": source}, budget=10) as registry:
        with pytest.raises(ExecutionFailed, match="this node does not serve the model 0000000000000000"):
            await used(registry, bytes(32))
        with pytest.raises(LocalError, match=r"task.num_predict"):
            async with registry.session(ids["a"], ask("Hello", num_predict=0)):
                pass
        assert source.loads == []
    async with open_registry([tmp_path], {}, budget=10) as registry:
        assert names(registry) == []
        assert "no backend" in registry.unavailable_reason(registry.served[0])
