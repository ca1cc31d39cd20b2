"""Tests how a model name is resolved on the market, and how the work of an inference job is estimated."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest
import trio

from cyxnode.extensions.serving.buyer.asking import (
    NAMES_SHOWN_MAX,
    alternative_models,
    check_model_kind,
    inference_request,
    model_named,
    prompts_request,
)
from cyxnode.extensions.serving.router.providers import FIND_TIMEOUT_S, Offers
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.inference import InferTask
from cyxnode.protocol.limits.compute import TOKENS_PER_S_ASSUMED
from cyxnode.protocol.limits.shared import MICRO
from cyxnode.protocol.limits.trade import REFERENCE_MFLOP_PER_S
from cyxnode.protocol.messages.presence import Capability, ModelOffer
from cyxnode.protocol.units import NodeId
from cyxnode.scheduler.buyer.terms import JobTerms
from support.market.talkers_world import ModelCompute, talkers
from support.network.sample_messages import MESSAGES

CAPABILITY = next(message for message in MESSAGES if isinstance(message, Capability))
TASK = InferTask(prompts=("Hello", "You"), num_predict=100)


def nodes(*offers: Capability) -> Offers:
    """Give each offer a distinct node id."""
    return {NodeId(bytes([number]) * 32): offer for number, offer in enumerate(offers)}


def node(*models: ModelOffer, mflop_per_s: int = 1_000) -> Capability:
    return msgspec.structs.replace(CAPABILITY, models=models, mflop_per_s=mflop_per_s)


def offer(name: str = "tiny", model: int = 1, **changes: Any) -> ModelOffer:
    fields: dict[str, Any] = {
        "name": name, "kind": "torch", "model": bytes([model]) * 32, "backend": bytes(32), "quantisation": "float32",
        "context_length": 64, "price": 1, "tokens_per_s_micro": 0, "warm": True,
    }  # fmt: skip
    return ModelOffer(**(fields | changes))


def test_a_model_is_found_by_its_name_and_by_its_id() -> None:
    offers = nodes(node(offer(), offer("other", 2)), node(offer("renamed")), node())
    by_name = model_named("tiny", offers)
    by_id = model_named("01" * 4, offers)
    assert by_name is not None and by_id is not None
    assert (by_name.model, len(by_name.nodes)) == (bytes([1]) * 32, 1)
    assert (by_id.model, len(by_id.nodes)) == (bytes([1]) * 32, 2)
    assert model_named("01" * 3, offers) is None, "too few digits"


def test_a_name_of_two_models_is_refused_with_their_ids() -> None:
    with pytest.raises(LocalError, match="2 models") as error:
        model_named("tiny", nodes(node(offer()), node(offer(model=2))))
    assert "01" * 8 in error.value.fix and "02" * 8 in error.value.fix


def test_one_false_offer_does_not_change_a_models_properties() -> None:
    served = model_named("tiny", nodes(node(offer(dimensions=8, kind="server")), node(offer()), node(offer())))
    assert served and served.judged and not served.dimensions


def test_nodes_that_deny_a_models_jury_cannot_make_a_job_unverified() -> None:
    providers = model_named("tiny", nodes(node(offer(kind="server")), node(offer(kind="server")), node(offer())))
    assert providers is not None
    task = InferTask(prompts=("Well",), num_predict=9)
    with pytest.raises(LocalError, match="say that jurors cannot verify it"):
        inference_request(providers, task, JobTerms())
    assert inference_request(providers, task, JobTerms(no_jury=True)).kind == "converse"


def test_an_unsuitable_model_is_refused_with_alternatives() -> None:
    offers = nodes(node(offer("server", 1, kind="server"), offer("words", 2), offer("vectors", 3, dimensions=8)))
    server, words, vectors = (model_named(name, offers) for name in ("server", "words", "vectors"))
    assert server and words and vectors
    assert check_model_kind(server, offers) is server and check_model_kind(vectors, offers, vectors=True) is vectors
    for served, requirements, problem, fix in (
        (server, {"judged": True}, "jurors cannot verify it", "served: words"),
        (words, {"vectors": True}, "not an embedding model", "served: vectors"),
        (vectors, {}, "cannot generate text", "served: server, words"),
    ):
        with pytest.raises(LocalError, match=problem) as caught:
            check_model_kind(served, offers, **requirements)
        assert caught.value.fix.endswith(fix)


def test_the_hint_for_an_unknown_model_lists_the_served_ones() -> None:
    assert "cyxnode models add" in alternative_models(nodes(node()))
    text = alternative_models(nodes(*(node(offer(f"model{number}")) for number in range(NAMES_SHOWN_MAX + 2))))
    assert "model0, model1" in text and text.endswith("and 2 more") and "model9" not in text


def test_the_work_estimate_follows_the_slowest_node() -> None:
    fast = node(offer(tokens_per_s_micro=50 * MICRO))
    slow = node(offer(tokens_per_s_micro=10 * MICRO))
    unmeasured = node(offer())
    work = []
    for alive in ((fast,), (fast, slow), (fast, slow, unmeasured)):
        served = model_named("tiny", nodes(*alive))
        assert served is not None
        job_request = inference_request(served, TASK, JobTerms())
        assert all(job_request.fits(one) for one in alive) and not job_request.fits(node(offer(model=2)))
        work.append(job_request.size.work_mflop)
    assert work == sorted(set(work))
    seconds = 2 * (1 + (100 + 5 / 4) / TOKENS_PER_S_ASSUMED)
    assert work[-1] == seconds * REFERENCE_MFLOP_PER_S


async def test_a_job_waits_longer_for_a_model_that_its_home_has_just_added(autojump_clock, monkeypatch):
    offered_at_s = 3 * FIND_TIMEOUT_S
    offers = ModelCompute.offers
    monkeypatch.setattr(ModelCompute, "offers", lambda self: offers(self) if trio.current_time() > offered_at_s else ())
    async with talkers(nodes=2) as network:
        with pytest.raises(LocalError, match="no node serves sim"):
            await prompts_request(network.service, "sim", TASK, JobTerms(), None, is_registered=False)
        request = await prompts_request(network.service, "sim", TASK, JobTerms(), None, is_registered=True)
        assert request.model == "sim"
        assert trio.current_time() < offered_at_s + 3, "an idle node announces a new model at once"
