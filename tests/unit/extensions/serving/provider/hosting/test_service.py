"""A node prepares hub models and adapters on demand, with the real converter, sandbox, llama.cpp and chain."""

import json
import shutil
from io import BytesIO
from types import SimpleNamespace

import PIL.Image
import pytest
import trio
from msgspec.structs import replace

from cyxnode.extensions.serving.buyer.chat.adapter_folder import base_of, read_adapter
from cyxnode.extensions.serving.buyer.chat.naming import hub_model
from cyxnode.extensions.serving.gguf.location import gguf_file
from cyxnode.extensions.serving.models.kinds.llama import LlamaSource, draft_gguf
from cyxnode.extensions.serving.models.record import RegisteredModel
from cyxnode.extensions.serving.provider.hosting.preparation import conversion_name
from cyxnode.extensions.serving.router.providers import HostedModel
from cyxnode.protocol.inference import Image, InferTask, Turn
from cyxnode.protocol.limits import hosting as limits
from cyxnode.protocol.messages.hosting import (
    HubModel,
    config_proof,
)
from cyxnode.protocol.network_policy import NetworkPolicy
from cyxnode.protocol.pool_ids import model_pool
from support.harness.patience import HANG_S, until
from support.hubs.hub_server import COMMIT, serving
from support.market.data_world import LATER_MS
from support.models.byte_gguf import WIDTH, byte_model
from support.models.gguf_families import saved_family
from support.models.gguf_parts import split_gguf, write_projector
from support.models.random_adapters import save_adapter
from support.serving.hosting_market import BARE, market

torch = pytest.importorskip("torch")
pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def trained(tmp_path_factory):
    """A hub's folder with a sharded model whose tokenizer adds BOS, the adapted model, and the tokenizer."""
    folder = tmp_path_factory.mktemp("hub")
    model, tokenizer = saved_family("llama3", folder / "org/tiny")
    (folder / "org/tiny/model.safetensors").unlink()
    model.save_pretrained(folder / "org/tiny", max_shard_size="300KB")
    tokenizer.add_bos_token = True
    tokenizer.save_pretrained(folder / "org/tiny")
    save_adapter(model, folder / "adapter", size=0.1)
    return folder, model, tokenizer


@pytest.fixture
def hub(trained, monkeypatch):
    monkeypatch.setattr(limits, "OUTCOME_KEPT_S", HANG_S)
    monkeypatch.setattr(limits, "LOOKUP_TIMEOUT_S", HANG_S)
    with serving(trained[0]) as server:
        yield server


def greedy_answer(model, tokenizer, question):
    """Return PEFT's first three tokens, after their smallest lead, which quantisation must not overturn."""
    prompt = tokenizer(f"Q: {question}!", add_special_tokens=False)["input_ids"]
    tokens = []
    leads = []
    for _ in range(3):
        best = model(torch.tensor([prompt + tokens])).logits[0, -1].detach().topk(2)
        leads.append(float(best.values[0] - best.values[1]))
        tokens.append(int(best.indices[0]))
    return min(leads) * (len(set(tokens) & set(range(3, len(tokenizer)))) == 3), question, prompt, tokens


async def test_an_adapter_answers_as_in_peft_for_its_buyer_alone_and_is_then_deleted(hub, trained, tmp_path):
    folder, adapted, tokenizer = trained
    _, question, prompt, expected = max(greedy_answer(adapted, tokenizer, f"Harbour {index}") for index in range(40))
    config = json.loads((folder / "adapter/adapter_config.json").read_text())
    (folder / "adapter/adapter_config.json").write_text(json.dumps(config | {"base_model_name_or_path": "org/tiny"}))
    async with market(hub, tmp_path) as here:
        buyer = await here.buyer()
        other = await here.buyer("other")
        assert read_adapter(folder / "adapter", "adapter").source == await here.adapter(buyer)
        template = "{% for m in messages %}Q: {{ m.content }}{{ eos_token }}{% endfor %}"
        model = await here.adapter(buyer, chat_template=template, eos_token="!", stop_tokens=(expected[-1],))
        status = await here.prepare(buyer, model)
        assert status.state == "ready", status
        offer = status.offer
        response = await here.chat(buyer, offer, question)
        assert (response.prompt_tokens, response.text) == (len(prompt), tokenizer.decode(expected[:-1]))

        assert offer.warm and offer.tokens_per_s_micro and offer.job_pool is None
        assert here.node.offers.capability(1, 1).models == ()
        assert not (await here.node.party.ledger.roll(model_pool(offer.model))).places
        assert here.node.bidder.private_pools == {model_pool(offer.model): {buyer.party.me}}
        assert (await here.ask(other, model)).state == "available"
        assert (await here.prepare(other, model)).state == "failed", "it knows the hash, but lacks the bytes"

        assert here.files_with(b"lora_a") and not here.files_with(b"lora_A")
        await here.expire()
        assert not here.files_with(b"lora_a") and not here.node.compute.offers()
        assert len(here.files_with(b"token_embd.weight")) == 1


@pytest.mark.long
async def test_a_buyers_adapters_share_a_process_with_their_base_and_answer_as_they_do_alone(hub, trained, tmp_path):
    async def respond(offer):
        """Return the tokens of a response, and whether its prompt was cached."""
        chunks = []

        async def emit(chunk):
            chunks.append(chunk)

        task = InferTask(prompts=("The harbour at dawn. " * 5,), num_predict=6, salt="one customer")
        async with here.service._resources.registry.session(offer.model, task) as session:
            (response,) = await session.generate(emit)
        return response.tokens, chunks[0].prompt_tokens == response.prompt_tokens - 1

    async def check(offer, tokens):
        assert (await respond(offer))[0] == tokens

    def processes():
        return [hosted.entry.process.loaded for hosted in here.service.models.values()]

    async with market(hub, tmp_path) as here:
        buyer = await here.buyer()
        model = await here.adapter(buyer, chat_template=trained[2].chat_template)
        first = (await here.prepare(buyer, model)).offer
        first_tokens, _ = await respond(first)
        (process,) = processes()
        base = (await here.prepare(buyer, BARE)).offer
        base_tokens, is_cached = await respond(base)
        assert processes() == [process] * 2 and not is_cached and (await respond(first))[1]

        second = (
            await here.prepare(buyer, replace(model, adapter=replace(model.adapter, alpha_micro=24 * 10**6)))
        ).offer
        second_tokens, _ = await respond(second)
        assert len({first_tokens, base_tokens, second_tokens}) == 3 and len(set(processes())) == 1
        async with trio.open_nursery() as nursery:
            nursery.start_soon(check, first, first_tokens)
            nursery.start_soon(check, base, base_tokens)

        await here.prepare(await here.buyer("other"), BARE)
        assert await respond(base) == (base_tokens, False)
        assert processes()[0] is processes()[2] is not processes()[1]


@pytest.mark.long
async def test_an_nf4_adapter_shares_with_its_base_and_responses_carry_the_cpu_notice(hub, tmp_path):
    chunks = []

    async def emit(chunk):
        chunks.append(chunk)

    async with market(hub, tmp_path) as here:
        buyer = await here.buyer()
        tuned = await here.adapter(buyer, nf4="float32")
        base = base_of(HostedModel("", tuned, (hub.folder / "adapter/adapter_model.safetensors").read_bytes()))
        assert await here.adapter(buyer, base.weights, alpha=1, nf4="float32") == base.source
        offers = [(await here.prepare(buyer, model)).offer for model in (tuned, base.source)]
        (process,) = {hosted.entry.process for hosted in here.service.models.values()}
        process.cpu_notice = "no GPU"
        responses = []
        for offer in offers:
            task = InferTask(prompts=("The harbour at dawn.",), num_predict=6)
            async with here.service._resources.registry.session(offer.model, task) as session:
                responses += await session.generate(emit)
    assert responses[0].tokens != responses[1].tokens and chunks[-1].cpu_notice == "no GPU"


async def memory_for(folder, quantisation):
    """Return the least --models-memory for the hub's model in a quantisation. It depends on the CPU's kernels."""
    from cyxnode.extensions.serving.gguf.writing import write_gguf

    paths = [folder / f"{name}.gguf" for name in ("Q8_0", quantisation)]
    for path in paths:
        write_gguf(folder / "org/tiny", path, path.stem)
    measured = await LlamaSource().probe(RegisteredModel(draft_gguf("m", paths[0]).record, folder))
    return measured.size - paths[0].stat().st_size + paths[1].stat().st_size


async def test_a_conversion_fits_the_memory_is_shared_and_outlasts_a_restart_without_the_hub(hub, tmp_path):
    model = replace(BARE, revision=COMMIT)
    memory = await memory_for(hub.folder, "Q4_K_M")
    async with market(hub, tmp_path, memory=memory) as here:
        offers = [(await here.prepare(await here.buyer(name), model)).offer for name in ("a", "b")]
        assert offers[0].model == offers[1].model and offers[0].quantisation == "Q4_K_M"
    (conversion,) = here.files_with(b"token_embd.weight")
    inode = conversion.stat().st_ino
    hub.status = 500
    async with market(hub, tmp_path, memory=memory) as here:
        assert (await here.prepare(await here.buyer(), model)).state == "ready"
        assert conversion.stat().st_ino == inode
        await here.expire()
        assert here.node.data.store.room() > 10**9 - 200_000, "a job may take the space"

        store = here.node.data.store
        repository = await here.service._resources.repositories.find(model, lambda: None)
        older_file = gguf_file(str(hub.folder / "org/tiny"), hub.folder / "older", print, "Q4_0")
        for cid in conversion.name, *(store.resolve(file.cid) for file in repository.files):
            store.drop(cid)
        cid = await store.put(older_file.read_bytes(), until_ms=LATER_MS)
        for omits_bos in False, True:
            store._inventory.link(conversion_name(model, repository, "Q4_0", omits_bos), cid)
        assert (await here.prepare(await here.buyer("c"), model)).offer.quantisation == "Q4_0", "as 0.5.0 left it"


@pytest.mark.parametrize(
    ("settings", "weights", "problem"),
    [
        ({"memory": 200_000}, None, "even in Q4_K_M"),
        ({"disk": 800_000}, None, "--max-disk"),
        ({}, b"\x80\x04not tensors", "not a safetensors file"),
        ({"mode": "none"}, None, "--on-demand all"),
    ],
)
async def test_a_refusal_comes_before_the_download(hub, tmp_path, settings, weights, problem):
    async with market(hub, tmp_path, **settings) as here:
        buyer = await here.buyer()
        status = await here.prepare(buyer, await here.adapter(buyer, weights))
        assert status.state == "refused" and problem in status.reason + status.fix
        assert not here.has_weights and not here.files_with(b"lora_")


async def test_a_broken_template_is_refused_without_the_owners_paths(hub, tmp_path):
    async with market(hub, tmp_path) as here:
        buyer = await here.buyer()
        status = await here.prepare(buyer, await here.adapter(buyer, chat_template="{% for %}"))
        assert status.state == "refused" and "cannot read its chat template" in status.reason
        assert str(tmp_path) not in status.reason and not here.files_with(b"lora_")


async def test_a_public_node_takes_only_adapters_of_the_models_that_it_has(hub, tmp_path):
    async with market(hub, tmp_path, members=False) as here:
        buyer = await here.buyer()
        model = await here.adapter(buyer)
        assert "downloads no model" in (await here.ask(buyer, model, start=True)).reason
        repository = await here.service._resources.repositories.find(model, lambda: None)
        await here.node.data.weights.fetch("a training", repository.files)
        status = await here.ask(buyer, model)
        assert status.state == "available" and status.done_bytes == status.total_bytes > 0
        assert (await here.ask(buyer, BARE)).state == "refused"


async def test_a_gated_model_needs_the_owners_token_and_each_buyers_proof(hub, tmp_path):
    hub.gated["org/tiny"] = hub.private["org/private"] = "secret"
    shutil.copytree(hub.folder / "org/tiny", hub.folder / "org/private")
    async with market(hub, tmp_path, token="secret") as here:
        buyer = await here.buyer()
        proof = config_proof((hub.folder / "org/tiny/config.json").read_bytes(), buyer.party.me)
        assert (await here.prepare(buyer, BARE)).state == "gated"
        assert (await here.prepare(buyer, BARE, access=proof)).state == "ready"
        assert (await here.prepare(await here.buyer("other"), BARE, access=proof)).state == "gated"
        assert "no public model" in (await here.ask(buyer, HubModel(repository="org/private"))).reason
    async with market(hub, tmp_path) as here:
        status = await here.ask(await here.buyer(), replace(BARE, revision=COMMIT), access=proof)
        assert "--gated-models" in status.fix


async def test_a_redirect_is_followed_only_to_an_allowed_hub(hub, tmp_path):
    with serving(hub.folder) as other_hub:
        hub.redirect = other_hub.url
        async with market(hub, tmp_path) as here:
            assert "which --hub does not allow" in (await here.ask(await here.buyer(), BARE)).reason
        assert not other_hub.requests


async def test_models_and_bytes_are_limited_per_home(hub, tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "HOSTED_MAX", 2)
    monkeypatch.setattr(limits, "HOSTED_PER_BUYER_MAX", 1)
    monkeypatch.setattr(limits, "MEMBER_BYTES_PER_DAY", 3 * limits.PREPARATION_COST_BYTES // 2)
    async with market(hub, tmp_path) as here, here.service._resources.check_lock:
        first, second, friend, third = [await here.buyer(name, name[0]) for name in ("a1", "a2", "b", "c")]

        async def start(buyer):
            return (await here.ask(buyer, await here.adapter(buyer), start=True)).reason

        assert not await start(first) and not await start(friend)
        assert "you already use 1 models" in await start(second)
        assert "already serves 2 models" in await start(third)
        monkeypatch.setattr(limits, "OUTCOME_KEPT_S", 0)
        assert not await start(second)
        await until(lambda: len(here.service.models) == 2)
        assert "375 MB a day" in await start(first)
        await here.expire()


async def test_a_base_with_a_merged_layer_is_deleted_with_its_adapter(hub, tmp_path):
    base, _ = saved_family("gemma4", hub.folder / "org/gemma")
    save_adapter(base, tmp_path / "adapter")
    async with market(hub, tmp_path / "store") as here:
        buyer = await here.buyer()
        model = await here.adapter(buyer, (tmp_path / "adapter/adapter_model.safetensors").read_bytes())
        assert (await here.prepare(buyer, replace(model, repository="org/gemma"))).state == "ready"
        assert len(here.files_with(b"general.architecture")) == 2
        await here.expire()
        assert here.has_weights and not here.files_with(b"general.architecture")


async def test_a_published_gguf_is_served_from_its_shards_and_a_false_one_is_refused(hub, tmp_path):
    folder = hub.folder / "org/published"
    split_gguf(gguf_file(str(hub.folder / "org/tiny"), tmp_path, print), folder / "Q8_0", 12)
    (folder / "tiny-Q2_K.gguf").write_bytes(b"<html>")
    hub.lists_files = True

    def source_with_tag(tag):
        return hub_model(f"hf.co/org/published:{tag}", NetworkPolicy(SimpleNamespace(has_list=True))).source

    async with market(hub, tmp_path / "store") as here:
        buyer = await here.buyer()
        status = await here.prepare(buyer, source_with_tag("q8_0"))
        assert status.state == "ready" and status.offer.quantisation == "Q8_0", status
        assert (await here.chat(buyer, status.offer, "Tide?")).generated_tokens
        assert (await here.ask(buyer, source_with_tag("Q6_K"))).fix == "choose one of Q2_K, Q8_0"
        status = await here.prepare(buyer, source_with_tag("Q2_K"))
        assert status.reason.startswith("org/published/tiny-Q2_K.gguf is not a GGUF file")
        assert (await here.ask(buyer, replace(await here.adapter(buyer), gguf="Q8_0"))).state == "refused"
        await here.expire()
        assert here.has_weights and here.node.data.store.room() > 10**9 - 200_000, "a job may take the space"
    for settings, problem in [
        ({"disk": 100_000}, "--max-disk"),
        ({"memory": 100_000}, "smaller quantisation"),
        ({"mode": "adapters"}, "--on-demand all"),
        ({"mode": "all", "members": False}, "member list"),
    ]:
        async with market(hub, tmp_path / "refusing", **settings) as here:
            status = await here.prepare(await here.buyer(), source_with_tag("Q8_0"))
            assert problem in status.reason + status.fix and not here.has_weights


@pytest.mark.parametrize("obstacle", ["", "another model's", "not a projector", "disk", "memory"])
async def test_a_published_gguf_reads_images_or_else_serves_text(hub, tmp_path, obstacle):
    folder = hub.folder / "org/vision"
    folder.mkdir(exist_ok=True)
    projector = write_projector(folder / "mmproj-F16.gguf", WIDTH * (2 if obstacle == "another model's" else 1))
    model_path = folder / "tiny-F32.gguf"
    shutil.copy(byte_model(tmp_path).path, model_path)
    if obstacle in ("not a projector", "disk"):
        projector.write_bytes(bytes(5_000_000))
    limit = {"disk": {"disk": model_path.stat().st_size + 2_000_000}, "memory": {"memory": 250_000_000}}
    hub.lists_files = True
    async with market(hub, tmp_path / "store", **limit.get(obstacle, {})) as here:
        buyer = await here.buyer()
        status = await here.prepare(
            buyer, hub_model("hf.co/org/vision", NetworkPolicy(SimpleNamespace(has_list=True))).source
        )
        assert status.state == "ready" and bool(status.offer.image_tokens) == (not obstacle), status
        text_response = await here.chat(buyer, status.offer, "Tide?")
        assert text_response.generated_tokens
        if not obstacle:
            PIL.Image.new("RGB", (32, 32), "red").save(file := BytesIO(), "PNG")
            turn = Turn("user", "Tide?", images=(Image("image/png", file.getvalue()),))
            assert (await here.chat(buyer, status.offer, turn)).prompt_tokens > text_response.prompt_tokens


async def test_a_chat_loads_one_sequence_and_its_base_needs_no_further_converter(hub, trained, tmp_path):
    async with market(hub, tmp_path) as here:
        buyer = await here.buyer()
        model = await here.adapter(buyer, chat_template=trained[2].chat_template)
        offer = (await here.prepare(buyer, model, sequential=True)).offer
        (hosted,) = here.service.models.values()
        process = hosted.entry.process.loaded
        assert process.placement.sequences == 1
        assert (await here.prepare(buyer, BARE, sequential=True)).offer.tokens_per_s_micro
        assert hosted.entry.process.loaded is process and len(here.service._resources.plans) == 1
        text = (await here.chat(buyer, offer, "Harbour")).text

        assert (await here.prepare(buyer, model)).offer.model == offer.model
        assert (await here.chat(buyer, offer, "Harbour")).text == text
        assert hosted.entry.process.loaded.placement.sequences > 1
