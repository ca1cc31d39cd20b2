"""A model that is registered without a context chats with a longer one, and its jobs still agree on all nodes."""

from dataclasses import replace
from pathlib import Path

import pytest
from msgspec import structs

pytest.importorskip("xllamacpp")

from cyxnode.executor.answers.compute import AnswerCompute
from cyxnode.extensions.serving.models.hosted import fit_published
from cyxnode.extensions.serving.models.kinds.llama import LlamaSource, draft_gguf
from cyxnode.extensions.serving.models.kinds.server import ServerSource, draft_server
from cyxnode.extensions.serving.models.record import RegisteredModel, write_record
from cyxnode.extensions.serving.models.registry import open_registry
from cyxnode.extensions.serving.router.providers import ModelProviders
from cyxnode.protocol.inference import InferTask
from cyxnode.protocol.order import AnswerOrder, encode_order
from cyxnode.protocol.ports.compute import Order
from support.models.byte_gguf import CONTEXT_MAX, byte_model
from support.serving import model_server
from support.serving.jury_measurement import discard

pytestmark = pytest.mark.slow


def node(folder, path, context=None, budget=2**33):
    write_record(folder, draft_gguf("bytes", Path(path), context=context).record)
    return open_registry([folder], {"gguf": LlamaSource()}, budget=budget)


def task_of_length(tokens):
    return InferTask(prompts=("a" * tokens,), plain=True, num_predict=20, salt="buyer")


async def response_of(opening):
    async with opening as session:
        (response,) = await session.generate(discard)
    return replace(response, compute_ms=0)


async def test_chats_get_the_models_context_and_jobs_end_where_they_do_on_other_nodes(tmp_path):
    path = byte_model(tmp_path).path
    async with node(tmp_path / "long", path) as long_node, node(tmp_path / "short", path, 4_096) as short_node:
        (long_offer,) = long_node.offers()
        (short_offer,) = short_node.offers()
        assert structs.replace(short_offer, context_length=CONTEXT_MAX) == long_offer
        model = long_offer.model
        chat = await response_of(long_node.session(model, task_of_length(5_000)))
        assert (chat.prompt_tokens, len(chat.tokens)) == (5_000, 20)

        for prompt_tokens, ending in (10, (20, "length")), (4_090, (6, "context")), (4_095, (1, "context")):
            task = task_of_length(prompt_tokens)
            for worker, juror in (long_node, short_node), (short_node, long_node):
                response = await response_of(worker.job_session(model, task))
                assert (len(response.tokens), response.stop_reason) == ending
                async with juror.job_session(model, task) as session:
                    assert (await session.check(response)).reason == ""

        order = AnswerOrder(model=model, task=task_of_length(4_096), secret=bytes(32), engine=long_offer.engine)
        async with AnswerCompute(long_node).work(Order(encode_order(order), {})) as work:
            assert "the context of the model is 4096" in (await work.attempt()).objection

        providers = ModelProviders("bytes", model, {b"long": long_offer, b"twin": long_offer, b"short": short_offer})
        assert providers.verifiers_of(b"long", 4_095) == {b"twin", b"short"}
        assert providers.verifiers_of(b"long", 4_096) == {b"twin"}
        assert providers.verifiers_of(b"short", 4_096) == set()


async def test_the_context_shrinks_with_the_memory_as_it_does_on_demand(tmp_path):
    path = byte_model(tmp_path).path
    registered = RegisteredModel(draft_gguf("bytes", Path(path)).record, tmp_path)
    sizes = [(await LlamaSource().probe(registered.with_context(context))).size for context in (4_096, 8_192)]
    least_budget = 4 * (sizes[1] - sizes[0])
    for budget, context in (least_budget, 8_192), (least_budget - 1, 7_168):
        async with node(tmp_path / str(context), path, budget=budget) as registry:
            assert registry.offers()[0].context_length == context
            on_demand = await fit_published(registry, [Path(path)], "Q8_0")
            assert max(on_demand.contexts) == context


@pytest.mark.parametrize(("chosen_context", "context"), [(None, model_server.CONTEXT), (4_096, 4_096)])
async def test_a_servers_model_has_the_servers_context_unless_its_owner_chooses_one(tmp_path, chosen_context, context):
    with model_server.model_server(lambda request: {"content": "Hi"}) as url:
        write_record(tmp_path, (await draft_server(model_server.MODEL, url, context=chosen_context)).record)
        async with open_registry([tmp_path], {"server": ServerSource()}, budget=0) as registry:
            assert registry.offers()[0].context_length == context
