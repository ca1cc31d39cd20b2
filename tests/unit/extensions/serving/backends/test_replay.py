"""A juror's replay on llama.cpp's real server accepts honest responses, and nothing that their tokens do not say."""

import json
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
from msgspec import structs

from cyxnode.executor.answers.compute import AnswerCompute
from cyxnode.executor.answers.work import AnswerWork
from cyxnode.extensions.serving.backends.llama import LlamaInference, LlamaModel
from cyxnode.extensions.serving.backends.llama_cpp.options import LoadOptions
from cyxnode.extensions.serving.backends.sampler_hook import install_hook
from cyxnode.extensions.serving.models.kinds.llama import LlamaSource, draft_gguf
from cyxnode.extensions.serving.models.record import write_record
from cyxnode.extensions.serving.models.registry import open_registry
from cyxnode.extensions.serving.text.penalties import penalised
from cyxnode.extensions.serving.text.sampling import SamplingParameters, choose
from cyxnode.protocol.evidence.replies import claimed_response, open_replies
from cyxnode.protocol.inference import InferTask, Penalties, Tool, ToolCall
from cyxnode.protocol.order import AnswerOrder, encode_order
from cyxnode.protocol.pool_ids import model_pool
from cyxnode.protocol.ports.compute import Order
from support.models.byte_gguf import byte_model, respond, serving
from support.models.small_model import loaded_gguf, logits_of, small_model
from support.serving.jury_measurement import discard, measure

pytestmark = pytest.mark.slow
TEMPLATES = Path(__file__).parents[4] / "support" / "models" / "chat_templates"
STORY = InferTask(prompts=("Tell a story.",), num_predict=10, temperature_micro=1_500_000, salt="cached")
CITY = {"type": "object", "properties": {"city": {"enum": ["Oslo", "Rome"]}}, "required": ["city"]}
END_TOKEN = 2


@asynccontextmanager
async def loaded(template=""):
    model = await LlamaInference().load(small_model(512), 2**29, LoadOptions(sequences=2, template=template))
    try:
        yield model
    finally:
        await model.free()


async def claims(model, task):
    """Return a job's responses as a juror reads them from the delivered file."""
    done = await AnswerWork(model.session, task, is_batched=True).work(discard)
    return [claimed_response(reply, index) for index, reply in enumerate(open_replies(done.result))]


async def objection(model, task, claim):
    async with model.session(task) as session:
        check = await session.check(claim)
    assert check.ok == (not check.reason)
    return check.reason


def with_tokens(claim, *tokens, **changes):
    return replace(claim, tokens=tokens, generated_tokens=len(tokens), **changes)


async def test_forged_claims_are_rejected():
    async with loaded() as model:
        (claim,) = await claims(model, STORY)
        (other_seed,) = await claims(model, structs.replace(STORY, seed=1))
        forgeries = {
            "below the best": other_seed,
            "text:": replace(claim, text=claim.text + "!"),
            "reasoning:": replace(claim, reasoning="Hm."),
            "calls:": replace(claim, calls=(ToolCall("pay", "{}"),)),
            "prompt_tokens:": replace(claim, prompt_tokens=400),
            "prompt_index:": replace(claim, prompt_index=1),
            "stop_reason: end does not fit 3 tokens": with_tokens(claim, *claim.tokens[:3], stop_reason="end"),
            "tokens[0]: 2 lies": with_tokens(claim, END_TOKEN, text="", stop_reason="end"),
            "continues after": with_tokens(claim, END_TOKEN, *claim.tokens[1:]),
            "vocabulary size": with_tokens(claim, 2**32 - 1),
        }
        for reason, forgery in forgeries.items():
            assert reason in await objection(model, STORY, forgery)
        structured = structs.replace(STORY, form=json.dumps(CITY))
        assert "the output format forbids" in await objection(model, structured, claim)
        assert await objection(model, STORY, claim) == ""


async def test_a_batch_is_claimed_in_the_order_of_its_prompts():
    task = InferTask(prompts=("Tell a long story.", "Hello", "What is the capital of France?"), num_predict=20)
    async with loaded() as model:
        responses = await claims(model, task)
        assert "Paris" in responses[2].text and len(responses[1].tokens) < len(responses[0].tokens)
        assert [await objection(model, task, claim) for claim in responses] == ["", "", ""]
        assert (await AnswerWork(model.session, task, is_batched=True).attempt()).objection == ""
        too_long = structs.replace(task, prompts=(*task.prompts, "word " * 600))
        assert "task.prompts[3]" in (await AnswerWork(model.session, too_long, is_batched=True).attempt()).objection


@pytest.mark.parametrize("template", ["qwen2_5", "smollm2"])
async def test_calls_follow_from_the_tokens(template):
    """Qwen's template has a format for calls, and SmolLM2's gets them as text."""
    tool = Tool(name="weather", description="", parameters=json.dumps(CITY))
    task = InferTask(
        prompts=("Weather in Oslo?",),
        tools=(tool,),
        tool_choice="required",
        single_call=True,
        num_predict=48,
        salt="cached",
    )
    async with loaded((TEMPLATES / f"{template}.jinja").read_text()) as model:
        (claim,) = await claims(model, task)
        assert [call.name for call in claim.calls] == ["weather"], claim
        assert await objection(model, task, claim) == ""
        assert "calls:" in await objection(model, task, replace(claim, calls=(ToolCall("weather", "{}"),)))


async def test_reasoning_follows_from_the_tokens(tmp_path):
    async with serving(byte_model(tmp_path, (TEMPLATES / "qwen3_5_think.jinja").read_text())) as model:
        (claim,) = await claims(model, STORY)
        assert claim.reasoning and await objection(model, STORY, claim) == ""
        assert "reasoning:" in await objection(model, STORY, replace(claim, reasoning=""))


async def test_the_template_sees_the_date_of_the_task():
    task = InferTask(prompts=("The month is",), num_predict=2, date="2020-03-05")
    async with loaded(
        "It is {{ strftime_now('%B') }}, yes {{ strftime_now('%B') }}. {{ messages[-1].content }}"
    ) as model:
        (claim,) = await claims(model, task)
        assert "March" in claim.text and await objection(model, task, claim) == ""
        assert "below the best" in await objection(model, structs.replace(task, date="2020-10-05"), claim)


async def test_the_server_samples_as_the_reference_does_from_a_prefill(tmp_path):
    files = byte_model(tmp_path)
    penalties = Penalties(repetition_micro=1_500_000, frequency_micro=500_000)
    task = structs.replace(STORY, plain=True, num_predict=30, top_p_ppm=900_000, penalties=penalties, logprobs=2)
    chunks = []
    async with serving(files) as model:
        response = await respond(model, task, chunks=chunks)
    tokens = list(response.tokens)
    with loaded_gguf(Path(files.path)) as file:
        prompt = file.tokenize(task.prompts[0])
        logits = logits_of(file, [*prompt, *tokens[:-1]])[len(prompt) - 1 :]
    rows = penalised(logits.numpy(), penalties, prompt, tokens[:-1])
    assert len(tokens) == 30 and choose(rows, SamplingParameters.of(task, 0), 0).tolist() == tokens
    assert np.frombuffer(response.trace, "<f4") == pytest.approx(logits[range(30), tokens].numpy(), abs=0.01)
    logprobs = [entry[0][1] / 1e6 for chunk in chunks for entry in chunk.logprobs]
    assert logprobs == pytest.approx(logits.log_softmax(1)[range(30), tokens].tolist(), abs=0.01)


async def test_a_model_whose_hook_fails_leaves_its_job_pool(tmp_path, monkeypatch):
    monkeypatch.setattr(LlamaModel, "verifiable", False)
    write_record(tmp_path / "models", draft_gguf("bytes", Path(byte_model(tmp_path).path)).record)
    async with open_registry([tmp_path / "models"], {"gguf": LlamaSource()}, budget=2**31) as registry:
        (offer,) = registry.offers()
        compute = AnswerCompute(registry)
        assert compute.pools == (model_pool(offer.model), offer.job_pool)
        for engine, reason in ("llama.cpp/0/0", "another inference engine"), (offer.engine, "cannot be verified"):
            order = AnswerOrder(model=offer.model, task=STORY, secret=bytes(32), engine=engine)
            async with compute.work(Order(encode_order(order), {})) as work:
                assert reason in (await work.attempt()).objection
        assert compute.pools == (model_pool(offer.model),)


def test_a_library_without_the_samplers_gets_no_hook():
    assert install_hook("libm.so.6", lambda body: {}) is None


def test_a_server_that_bypasses_the_hook_fails_its_test():
    assert install_hook(pytest.importorskip("xllamacpp").xllamacpp.__file__, lambda body: {}) is None


@pytest.mark.long
def test_honest_workers_pass_and_a_cheaper_quantisation_does_not():
    figures = measure(quick=True)
    assert [figures[key] for key in ("honest", "honest_rejected", "cheats", "cheats_passed")] == [3, 0, 2, 0]
    assert figures["by_worker"]["Q4_0 for Q8_0"]["share_of_limit_min"] > 1
