"""Tests inference jobs: jurors accept honest workers and detect each shortcut."""

from __future__ import annotations

import struct
from collections.abc import AsyncIterator, Callable, Collection
from contextlib import asynccontextmanager, nullcontext
from dataclasses import replace
from typing import Any

import msgspec
import pytest
import trio

from cyxnode.executor.answers.compute import AnswerCompute
from cyxnode.executor.answers.work import AnswerWork
from cyxnode.protocol.envelope.codec import encode
from cyxnode.protocol.errors import ExecutionFailed, LocalError, RemoteError
from cyxnode.protocol.evidence.replies import Replies, Reply, billable_units, read_replies, tree_of
from cyxnode.protocol.inference import InferTask, TokensGenerated, max_billable_tokens
from cyxnode.protocol.language_model import ModelFiles, model_id
from cyxnode.protocol.order import ConversationOrder, decode_order, encode_order
from cyxnode.protocol.pool_ids import inference_pool, model_pool
from cyxnode.protocol.ports.compute import BatchDone, ClaimStatus, Finding, Models, Order, WorkDone
from cyxnode.protocol.tree import Part, ShownState
from support.models.inference_models import Heard, ask, random_model
from support.serving.answer_models import TorchModels, answer_order
from support.serving.simulated_models import SimulatedModels
from support.training.process_claims import task_of

TASK = ask("Hello", "Good day", "Is it é?", num_predict=20, temperature_micro=800_000, seed=3)


def our_model() -> ModelFiles:
    return random_model(context=64)


def our_id() -> bytes:
    return model_id(our_model().manifest)


def our_order() -> Order:
    return answer_order(our_id(), TASK)


@pytest.fixture(scope="module", params=["torch", "simulated"])
def models(request: pytest.FixtureRequest) -> Models:
    return TorchModels(our_model()) if request.param == "torch" else SimulatedModels([(our_model().manifest, 4)])


async def nothing_shown(_leaf: int, _parts: Collection[Part]) -> ShownState | None:
    await trio.lowlevel.checkpoint()
    return None


async def worked(models: Models, order: Order | None = None) -> WorkDone:
    order = order or our_order()
    async with AnswerCompute(models).work(order) as session:
        return await session.work(Heard())


async def judge_result(models: Models, done: WorkDone, order: Order | None = None) -> Finding:
    order = order or our_order()
    return await AnswerCompute(models).judge(order, task_of(order, done), done.result, nothing_shown)


async def test_honest_work_is_accepted_and_repeatable(models: Models, autojump_clock: trio.testing.MockClock) -> None:
    steps = list[int]()

    async def emit(done: BatchDone) -> None:
        await trio.lowlevel.checkpoint()
        steps.append(done.step)

    async with AnswerCompute(models).work(our_order()) as session:
        attempt = await session.attempt()
        done = await session.work(emit)
        assert (attempt.objection, attempt.unit_ms > 0) == ("", True)
        assert (done.units, done.fault, done.ended) == (3, False, "")
        replies = read_replies(done.result, done.root, done.units)
        assert steps == [1, 2, 3] and all(reply.text for reply in replies)
        for leaf in range(4):
            (await session.show(leaf, Part.WEIGHTS)).check(done.root, 4, leaf)
        assert (await session.show(2, Part.MOMENTS)).parts == {Part.MOMENTS: b""}
        with pytest.raises(LocalError):
            await session.show(4, Part.WEIGHTS)
    assert await judge_result(models, done) == Finding(ClaimStatus.VALID)
    async with AnswerCompute(models).work(our_order()) as session:
        again = await session.repeat(2)
    assert (again.units, again.root) == (2, tree_of(replies[:2]).root)


def forged(done: WorkDone, change: Callable[[Reply], Reply]) -> WorkDone:
    """Change the second response, and rebuild the Merkle root to match."""
    replies = list(read_replies(done.result, done.root, done.units))
    replies[1] = change(replies[1])
    return WorkDone(3, tree_of(replies).root, b"", encode(Replies(replies=tuple(replies))), False, "")


def shortened(reply: Reply) -> Reply:
    return msgspec.structs.replace(reply, tokens=reply.tokens[:16], text=reply.text[:4])


def ended_early(reply: Reply) -> Reply:
    return msgspec.structs.replace(reply, tokens=reply.tokens[:16] + struct.pack("<I", 256), stop_reason="end")


def invented(reply: Reply) -> Reply:
    text = "I am so glad that you ask."[:20]
    return msgspec.structs.replace(reply, text=text, tokens=struct.pack("<20I", *text.encode()), stop_reason="length")


@pytest.mark.parametrize("lie", [shortened, ended_early, invented])
async def test_a_shortened_or_invented_response_is_rejected(
    models: Models, lie: Callable[[Reply], Reply], autojump_clock: trio.testing.MockClock
) -> None:
    found = await judge_result(models, forged(await worked(models), lie))
    assert found.status is ClaimStatus.INVALID and found.reason.startswith("response 2: ")


async def test_one_inflated_token_count_among_many_responses_is_found(autojump_clock: trio.testing.MockClock) -> None:
    models = SimulatedModels([(our_model().manifest, 4)])
    order = answer_order(our_id(), ask(*map(str, range(64)), num_predict=4))
    honest = await worked(models, order)
    for index in range(0, 64, 8):
        replies = list(read_replies(honest.result, honest.root, 64))
        replies[index] = msgspec.structs.replace(replies[index], prompt_tokens=7_000)
        done = WorkDone(64, tree_of(replies).root, b"", encode(Replies(replies=tuple(replies))), False, "")
        found = await judge_result(models, done, order)
        assert found.status is ClaimStatus.INVALID and found.reason.startswith(f"response {index + 1}: ")


def test_billable_tokens_are_capped_at_the_contracts_maximum() -> None:
    """A tokenizer may make several tokens of a byte; the program would refuse the claim."""
    result = encode(Replies(replies=(Reply(text="", tokens=bytes(4), prompt_tokens=7_000, stop_reason="end"),)))
    assert billable_units(decode_order(our_order().encoded), 1, result) == max_billable_tokens(TASK)


async def test_the_order_is_at_fault_only_when_all_is_answered() -> None:
    models = TorchModels(our_model())
    async with AnswerCompute(models).work(our_order()) as session:
        for answers, status in (3, ClaimStatus.VALID), (2, ClaimStatus.INVALID):
            assert (await judge_result(models, replace(await session.repeat(answers), fault=True))).status is status


async def test_claimed_responses_are_restored_without_the_model(monkeypatch: pytest.MonkeyPatch) -> None:
    models = TorchModels(our_model())
    done = await worked(models)
    monkeypatch.setattr(models, "offers", tuple)
    async with AnswerCompute(models).work(replace(our_order(), claimed_result=done.result)) as session:
        assert await session.repeat(3) == done
    async with AnswerCompute(models).work(our_order()) as session:
        with pytest.raises(ExecutionFailed, match="not served"):
            await session.repeat(3)


async def test_another_model_under_the_same_name_is_found() -> None:
    done = await worked(TorchModels(our_model(), really=random_model(context=64, seed=2)))
    found = await judge_result(TorchModels(our_model()), done)
    assert found.status is ClaimStatus.INVALID


async def test_responses_that_differ_from_the_claim_are_rejected() -> None:
    models = TorchModels(our_model())
    done = await worked(models)
    short = read_replies(done.result, done.root, 3)[:2]
    for result in (b"", done.result[:-1], encode(Replies(replies=short))):
        found = await judge_result(models, WorkDone(3, done.root, b"", result, False, ""))
        assert found.status is ClaimStatus.INVALID
    with pytest.raises(RemoteError, match="do not match the claim"):
        read_replies(done.result, bytes(32), 3)


async def test_a_worker_that_is_told_to_stop_claims_what_it_has() -> None:
    models = TorchModels(our_model())
    async with AnswerCompute(models).work(our_order()) as session:

        async def emit(done: BatchDone) -> None:
            await trio.lowlevel.checkpoint()
            if done.step == 2:
                session.stop()

        done = await session.work(emit)
    assert (done.units, done.ended) == (2, "stopped")
    assert (await judge_result(models, done)).status is ClaimStatus.VALID


async def test_an_unverifiable_or_unserved_model_is_declined() -> None:
    manifest = msgspec.structs.replace(
        our_model().manifest, kind="ollama", program_cid=None, weights_cid=None, tokenizer="model", quantisation="Q4_0"
    )
    compute = AnswerCompute(SimulatedModels([(manifest, 4), (our_model().manifest, 4)]))
    conversation_pools = {model_pool(our_id()), model_pool(model_id(manifest))}
    assert set(compute.pools) == {*conversation_pools, inference_pool(our_id(), "")}, "only one model's jobs are sold"
    async with compute.work(answer_order(model_id(manifest), TASK)) as session:
        assert "does not return logits" in (await session.attempt()).objection
        with pytest.raises(ExecutionFailed, match="cannot be verified"):
            await session.work(Heard())
    async with compute.work(answer_order(bytes(32), TASK)) as session:
        assert "not served here" in (await session.attempt()).objection


async def test_an_overlong_prompt_is_declined_in_the_trial() -> None:
    order = answer_order(our_id(), ask("Hello", "x" * 64))
    async with AnswerCompute(TorchModels(our_model())).work(order) as session:
        assert "task.prompts[1]" in (await session.attempt()).objection


async def test_a_conversation_has_no_claim_to_verify(models: Models) -> None:
    def order(model: bytes) -> Order:
        return Order(encode_order(ConversationOrder(model=model, secret=bytes(32))), {})

    compute = AnswerCompute(models)
    task = task_of(our_order(), await worked(models))
    with pytest.raises(LocalError):
        await compute.judge(order(our_id()), task, b"", nothing_shown)


async def test_a_job_is_refused_if_its_responses_could_exceed_the_delivered_file() -> None:
    with pytest.raises(LocalError, match=r"task\.num_predict.*at most 4096"):
        await worked(TorchModels(our_model()), answer_order(our_id(), ask(*"x" * 64, num_predict=4_097)))


async def test_the_responses_before_a_refused_prompt_are_claimed() -> None:
    class Session:
        async def generate(self, emit: Any) -> None:
            for index in (2, 0):
                await emit(TokensGenerated(index, 0, (7,), str(index), True, 5, "end"))
            raise LocalError("is unreadable", field="task.prompts[1]")

    done = await AnswerWork(lambda _: nullcontext(Session()), TASK).work(Heard())
    assert [reply.text for reply in read_replies(done.result, done.root, done.units)] == ["0"]
    assert "task.prompts[1]" in done.ended


class Dying:
    """A session of a model server that dies while it writes."""

    async def generate(self, _emit: object) -> None:
        await trio.lowlevel.checkpoint()
        raise ExecutionFailed("the model server ended its answer in the middle")


async def test_a_model_that_dies_is_no_fault_of_the_order(monkeypatch: pytest.MonkeyPatch) -> None:
    @asynccontextmanager
    async def session(_model: bytes, _task: InferTask) -> AsyncIterator[Dying]:
        yield Dying()

    models = SimulatedModels([(our_model().manifest, 4)])
    monkeypatch.setattr(models, "session", session)
    async with AnswerCompute(models).work(our_order()) as work:
        with pytest.raises(ExecutionFailed, match="in the middle"):
            await work.attempt()
