"""A key's fine-tuned models answer in every API, and no other key can name them."""

from contextlib import asynccontextmanager
from functools import partial
from types import SimpleNamespace

import httpx
import pytest
import trio
from msgspec.structs import replace

from cyxnode.client.record.entries import RunSettings
from cyxnode.client.record.lineage import link_start
from cyxnode.client.record.store import RunRecord
from cyxnode.extensions.serving.buyer.chat import naming
from cyxnode.extensions.serving.buyer.evaluation.buying import Observer
from cyxnode.extensions.serving.models.record import write_record
from cyxnode.gateway.app import gateway
from cyxnode.gateway.runs.adapters import store_adapter
from cyxnode.gateway.runs.results import new_checkpoint
from cyxnode.gateway.runs.stored import KeyRuns
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.inference import InferTask
from cyxnode.protocol.messages.hosting import HostStatus
from cyxnode.protocol.messages.trade import Decline, Reason
from cyxnode.protocol.units import base58
from support.gateway.gateway_world import opened
from support.gateway.stored_runs import add_run
from support.hubs.hub_server import serving, use_hub
from support.market import chronicles
from support.market.chronicles import NAMED, PLACED, SETTLED
from support.serving.model_registries import gguf_record
from support.serving.scripted_hosts import lora_tensors, run_threads_inline, save_adapter, scripted_hosts

pytestmark = pytest.mark.slow
NAME = "ft:tiny:cyxnode:0000abcd"
RUN = "ftjob-00000000000000000000abcd"
JOB = base58(b"j" * 32)
MESSAGES = {"messages": [{"role": "user", "content": "Hi"}]}
BODIES = {
    "/v1/chat/completions": MESSAGES,
    "/v1/completions": {"prompt": "Hi"},
    "/v1/responses": {"input": "Hi"},
    "/v1/messages": MESSAGES | {"max_tokens": 9},
    "/api/chat": MESSAGES,
    "/api/generate": {"prompt": "Hi"},
}


@pytest.fixture(autouse=True)
def _inline_threads(monkeypatch):
    run_threads_inline(monkeypatch)


@asynccontextmanager
async def finetuned(folder, nodes=1, run_name="first"):
    """Yield a gateway whose key has a finished run with a checkpoint of step 2."""
    async with opened(folder, nodes=nodes, usd_per_cyx=1) as service:
        keys = service.context.keys
        runs = KeyRuns(keys, keys.authenticate(service.key))
        spec = {"model": "me/Tiny", "run_name": run_name}
        folders = [save_adapter(folder / f"adapter{value}", lora_tensors(value)) for value in (1, 2)]
        result, checkpoint = (store_adapter(path, RUN, None, runs.files) for path in folders)
        session = service.context.session
        events = (PLACED, replace(NAMED, job=b"j" * 32), *SETTLED[2:])
        number = chronicles.write(session.service.party.journal, events)
        record = session.job_index.records.of_job(number).id
        add_run(runs, spec, record=record, id=RUN, result_files=[result], checkpoints=[new_checkpoint(2, checkpoint)])
        cids = [cid_of((path / "adapter_model.safetensors").read_bytes()) for path in folders]
        transport = httpx.ASGITransport(gateway(service.context))
        headers = {"x-api-key": service.key}
        async with httpx.AsyncClient(transport=transport, base_url="http://127.0.0.1", headers=headers) as http:
            hosts = scripted_hosts(service.world)
            yield (
                http,
                SimpleNamespace(
                    hosts=hosts,
                    keys=keys,
                    cids=cids,
                    file=result,
                    world=service.world,
                    context=service.context,
                    key=runs.key,
                ),
            )


async def chat(http, model):
    return await http.post("/v1/chat/completions", json={"model": model, "max_tokens": 3, **MESSAGES})


async def listed(http):
    return {card["id"]: card["context_window"] for card in (await http.get("/v1/models")).json()["data"]}


async def test_an_adapter_is_listed_without_loading_and_answers_in_every_api(autojump_clock, tmp_path):
    async with finetuned(tmp_path) as (http, setup):
        assert await listed(http) == {"sim": 4_096, NAME: None, f"{NAME}:ckpt-step-2": None}
        assert NAME in [card["name"] for card in (await http.get("/api/tags")).json()["models"]]
        assert (await http.get(f"/v1/models/{NAME}")).json()["id"] == NAME
        assert "completion" in (await http.post("/api/show", json={"model": NAME})).json()["capabilities"]
        assert (await http.post("/v1/messages/count_tokens", json={"model": NAME, **MESSAGES})).json()["input_tokens"]
        assert (await http.post("/v1/embeddings", json={"model": NAME, "input": "a"})).status_code == 400
        assert not setup.hosts[0].requests
        for path, body in BODIES.items():
            response = await http.post(path, json={"model": NAME, **body})
            assert response.status_code == 200, response.text
        assert {request.model.adapter.weights for request in setup.hosts[0].starts} == {setup.cids[0]}
        assert (await listed(http))[NAME] == 4_096


async def test_each_name_selects_its_own_weights(autojump_clock, tmp_path):
    async with finetuned(tmp_path) as (http, setup):
        result, checkpoint = setup.cids
        names = dict.fromkeys((RUN, JOB, JOB[:6], "first", f"{NAME}:latest"), result)
        names |= {f"{NAME}:ckpt-step-2": checkpoint, "first:checkpoint-2": checkpoint, f"{NAME}:base": None}
        for name, weights in names.items():
            setup.hosts[0].requests.clear()
            assert (await chat(http, name)).status_code == 200
            adapter = setup.hosts[0].starts[-1].model.adapter
            assert (adapter and adapter.weights) == weights, name
            await trio.sleep(11)
        missing = await chat(http, f"{NAME}:ckpt-step-3")
        assert missing.status_code == 404 and "no checkpoint of step 3" in missing.text
        await http.delete(f"/v1/files/{setup.file}")
        assert "was deleted" in (await chat(http, NAME)).text and NAME not in await listed(http)


async def test_a_key_reaches_neither_other_keys_adapters_nor_folders(autojump_clock, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    async with finetuned(tmp_path) as (http, setup):
        assert (await chat(http, NAME)).status_code == 200
        setup.hosts[0].requests.clear()
        http.headers["x-api-key"] = setup.keys.add("other")
        assert list(await listed(http)) == ["sim"]
        for name in (NAME, RUN, JOB, "first", setup.file, "adapter1", "./adapter1", str(tmp_path / "adapter1")):
            assert (await chat(http, name)).status_code == 404, name
        assert not setup.hosts[0].requests


async def test_an_adapter_moves_to_another_node_when_its_own_is_gone(autojump_clock, tmp_path):
    async with finetuned(tmp_path, nodes=2) as (http, setup):
        first, second = setup.hosts
        assert (await chat(http, f"{NAME}:{base58(first.id)}")).headers["x-cyxnode-worker"] == base58(first.id)
        assert not second.requests
        setup.world.kill(first.id)
        assert (await chat(http, NAME)).headers["x-cyxnode-worker"] == base58(second.id)


async def test_a_busy_node_gives_503_with_retry_after(autojump_clock, tmp_path):
    async with finetuned(tmp_path) as (http, setup):
        training = Decline(Reason.BUSY, "a training is using the GPU", 1_500)
        setup.hosts[0].node.leaser.sharing_obstacle = lambda pool: training
        for path, body in BODIES.items():
            response = await http.post(path, json={"model": NAME, "stream": True, **body})
            assert (response.status_code, response.headers["retry-after"]) == (503, "1500")
            assert "busy until about" in response.text and "a training is using the GPU" in response.text


async def test_the_studio_offers_the_run_and_shows_how_its_node_loads_or_is_busy(autojump_clock, tmp_path):
    async with finetuned(tmp_path) as (http, setup):

        async def events(model):
            chat = (await http.post("/v1/studio/chats", json={"prompt": "Hi", "models": [model]})).json()
            return (await http.get(f"/v1/studio/chats/{chat['id']}/events")).text

        groups = (await http.get("/v1/studio/chat_models")).json()["groups"]
        labels = {choice["name"]: choice["label"] for group in groups for choice in group["models"]}
        assert labels == {
            NAME: "first",
            f"{NAME}:ckpt-step-2": "first, step 2",
            f"{NAME}:base": "me/Tiny",
            "sim": "sim",
        }
        setup.hosts[0].steps = iter([HostStatus(state="downloading", done_bytes=1_000, total_bytes=4_000)])
        loading = await events(NAME)
        assert "downloads me/Tiny" in loading and '"fraction":0.25' in loading
        await trio.sleep(3_600)  # The open conversation ends.
        setup.hosts[0].node.leaser.sharing_obstacle = lambda pool: Decline(Reason.BUSY, "another job is running", 600)
        refusal = await events(f"{NAME}:base")
        assert '"state":"busy"' in refusal and "busy until about" in refusal


async def test_a_response_names_its_quantisation(autojump_clock, tmp_path):
    async with finetuned(tmp_path) as (http, setup):
        quantisation = setup.hosts[0].node.compute.offers()[0].quantisation
        assert (await chat(http, NAME)).headers["x-cyxnode-quantisation"] == quantisation != ""
        assert (await http.get(f"/v1/models/{NAME}")).json()["quantisation"] == quantisation


async def test_a_published_gguf_is_requested_only_among_members(autojump_clock, tmp_path, monkeypatch):
    async with finetuned(tmp_path) as (http, setup):
        (host,) = setup.hosts
        response = await chat(http, "hf.co/a/b:q4_k_m")
        assert response.status_code == 404 and "member list" in response.text and not host.requests
        monkeypatch.setattr(type(host.node.party.policy), "downloads_on_request", True)
        assert (await chat(http, f"hf.co/a/b:q4_k_m:{base58(host.id)}")).status_code == 200
        assert (host.starts[0].model.repository, host.starts[0].model.gguf) == ("a/b", "Q4_K_M")


async def test_a_keys_run_comes_before_a_served_model_of_its_name(autojump_clock, tmp_path):
    async with finetuned(tmp_path, run_name="sim") as (http, setup):
        (host,) = setup.hosts
        requests = [
            ("/v1/chat/completions", {"model": name, **MESSAGES}) for name in ("sim", "sim:latest", "sim:fastest")
        ]
        for path, body in requests:
            assert (await http.post(path, json=body | {"max_tokens": 3})).status_code == 200
            assert host.starts[-1].model.adapter.weights == setup.cids[0]
            host.requests.clear()
            await trio.sleep(11)
        refusal = await http.post("/v1/jobs", json={"model": "sim", "prompt": "Hi", "min_jurors": 1})
        assert refusal.status_code == 400 and "jurors cannot verify it" in refusal.text
        assert (await chat(http, host.node.compute.offers()[0].model.hex()[:16])).status_code == 200
        http.headers["x-api-key"] = setup.keys.add("other")
        assert (await chat(http, "sim")).status_code == 200 and not host.requests


async def test_an_added_key_gets_no_gated_model_even_after_the_owner(autojump_clock, tmp_path, monkeypatch):
    (tmp_path / "me/gated").mkdir(parents=True)
    (tmp_path / "me/gated/config.json").write_text("{}")
    with serving(tmp_path) as hub:
        use_hub(hub, monkeypatch)
        monkeypatch.setenv("HF_TOKEN", "hf_test")
        hub.gated["me/gated"] = "hf_test"
        async with finetuned(tmp_path) as (http, setup):
            (host,) = setup.hosts
            monkeypatch.setattr(type(host.node.party.policy), "downloads_on_request", True)
            host.steps = iter([HostStatus(state="gated")] * 2)
            assert "not a public model" in (await chat(http, "me/gated")).text
            assert not any(request.access for request in host.requests)
            added_key = http.headers["x-api-key"]
            http.headers["x-api-key"] = setup.keys.add("owner", sees_all=True)
            assert (await chat(http, "me/gated")).status_code == 200 and host.starts[-1].access
            http.headers["x-api-key"] = added_key
            for name in ("me/gated", "ME/gated:latest", f"me/gated:{base58(host.id)}"):
                assert "not a public model" in (await chat(http, name)).text


async def test_an_added_key_sees_its_budget_and_no_balance_or_earlier_keys_responses(autojump_clock, tmp_path):
    async with finetuned(tmp_path) as (http, setup):
        assert (await chat(http, "sim")).status_code == 200
        assert len((await http.get("/v1/answers")).json()["data"]) == 1
        setup.keys.remove("test")
        http.headers["x-api-key"] = setup.keys.add("test", budget=5_000_000)
        assert not (await http.get("/v1/answers")).json()["data"]
        report = (await http.get("/v1/network")).json()
        assert [report[name] for name in ("balance_cyx", "locked_micro_cyx")] == [None, None]
        assert report["budget_left_micro_cyx"] == 5_000_000
        http.headers["x-api-key"] = setup.keys.add("owner", sees_all=True)
        assert float((await http.get("/v1/network")).json()["balance_cyx"]) > 0


async def test_a_private_model_keeps_its_name_for_the_owner_alone_also_once_it_is_published(tmp_path, autojump_clock):
    async with opened(tmp_path / "buyer", nodes=1) as service:
        keys = service.context.keys
        owner, guest = (keys.authenticate(secret) for secret in (keys.add("owner", sees_all=True), service.key))
        models = service.context.market_of(owner).own_models
        registered = write_record(tmp_path / "models", gguf_record(NAME))
        assert (await models.find(NAME)).is_private  # Its run has been removed.
        assert await service.context.market_of(guest).own_models.find(NAME) is None
        spec = {"model": str(tmp_path / "tiny")}
        add_run(KeyRuns(keys, owner), spec, id=RUN, merged_model=registered.id.hex())
        assert [(await models.find(name)).is_private for name in (NAME, RUN)] == [True, True]
        manifest = replace(registered.record.manifest, name="published")
        write_record(tmp_path / "models", replace(registered.record, manifest=manifest))
        assert await models.find(NAME) == registered.id.hex()


@asynccontextmanager
async def merged_at_home(folder, monkeypatch):
    """Yield the owner's market, the network and its two nodes. The first is of the home that has merged a run."""
    async with opened(folder / "buyer", nodes=2) as service:
        keys = service.context.keys
        owner = keys.authenticate(keys.add("owner", sees_all=True))
        runs = KeyRuns(keys, owner)
        result = store_adapter(save_adapter(folder / "adapter"), RUN, None, runs.files)
        merged = write_record(folder / "models", gguf_record(NAME))
        add_run(runs, {"model": "me/Tiny"}, id=RUN, result_files=[result], merged_model=merged.id.hex())
        hosts = scripted_hosts(service.world)
        monkeypatch.setattr(naming, "home_identities", lambda home: frozenset({hosts[0].id}))
        yield service.context.market_of(owner), service.world, hosts


@pytest.mark.parametrize("idle_s", [0, 40, 90, 600])
async def test_an_idle_gateway_still_finds_the_node_of_its_merged_model(tmp_path, autojump_clock, monkeypatch, idle_s):
    async with merged_at_home(tmp_path, monkeypatch) as (market, _, _), trio.open_nursery() as requests:
        await market.refresh()
        await trio.sleep(idle_s)

        async def find_merged_model():
            assert (await market.find(NAME)).hosted.is_private

        for _ in range(3):
            requests.start_soon(find_merged_model)


async def test_concurrent_requests_to_an_idle_gateway_all_list_the_served_models(tmp_path, autojump_clock):
    async with finetuned(tmp_path) as (_, setup), trio.open_nursery() as requests:
        await trio.sleep(90)

        async def list_models():
            assert [model.name for model in await setup.context.market.models()] == ["sim"]

        for _ in range(3):
            requests.start_soon(list_models)


async def test_other_nodes_serve_the_adapter_only_while_the_home_is_off(tmp_path, autojump_clock, monkeypatch):
    async with merged_at_home(tmp_path, monkeypatch) as (market, world, (own, other)):
        world.kill(own.id)
        await trio.sleep(90)
        found = await market.find(NAME)
        assert list((await market.hosts.prepare(found.hosted, found.sellers)).nodes) == [other.id]
        started_at = trio.current_time()
        assert list((await market.find(NAME)).nodes) == [other.id]
        assert trio.current_time() == started_at

        await world.world.nursery.start(partial(world.add, serves_models=True), "node0")
        await trio.sleep(90)
        assert (await market.find(NAME)).hosted.is_private


async def test_the_start_of_a_continued_run_answers_only_its_own_key(autojump_clock, tmp_path):
    async with finetuned(tmp_path) as (http, setup):
        assert (await chat(http, f"{RUN}:start")).status_code == 404
        (stored,) = KeyRuns(setup.keys, setup.keys.all()[0]).records.all()
        record = RunRecord.open(tmp_path, stored.record)
        link_start(record, RunSettings(kind="finetune", spec={"model": str(tmp_path / "adapter2")}))
        assert (await chat(http, f"{RUN}:start")).status_code == 200
        assert setup.hosts[0].starts[-1].model.adapter.weights == setup.cids[1]
        http.headers["x-api-key"] = setup.keys.add("other")
        assert [(await chat(http, f"{name}:start")).status_code for name in (RUN, JOB, record.id)] == [404] * 3


async def test_an_evaluation_is_charged_once_to_the_key_that_owns_the_run(tmp_path, autojump_clock):
    async with finetuned(tmp_path) as (_, setup):
        context = setup.context
        tasks = [InferTask(prompts=(letter,), num_predict=2) for letter in "abc"]
        requests = [(RUN, tasks), (f"{RUN}:base", tasks)]
        first, again = [await context.evaluate(setup.key, requests, "first", Observer()) for _ in range(2)]
        assert context.budgets.spent(setup.key)[0] == first.cost_micro_cyx > 0 == again.cost_micro_cyx
        assert again.responses == first.responses
        with pytest.raises(LocalError, match="no fine-tuning of yours"):
            await context.evaluate(setup.key, [("ftjob-00000000000000000000ffff", tasks)], "other", Observer())
