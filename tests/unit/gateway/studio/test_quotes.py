"""Tests that a quote buys nothing, and that starting it buys the quoted job once."""

import pytest
import trio

from cyxnode.gateway.auth.orders import Orders
from cyxnode.gateway.limits import FORM_IDLE_S, FORM_TASKS_MAX
from cyxnode.protocol.limits.job import JUROR_RETURN_S
from cyxnode.protocol.order import TrainOrder
from cyxnode.scheduler.buyer.request import JobRequest
from support.gateway.runs_world import POLLS_MAX, run_with, runs_world, upload

pytestmark = pytest.mark.slow


async def quote_of(http, settings, form=""):
    for _ in range(POLLS_MAX):
        quote = (await http.post(f"/studio/quotes?form={form}", json=settings)).json()
        if quote["status"] != "working":
            return quote
        await trio.sleep(1)
    raise AssertionError(quote)


async def start(http, quote, **options):
    return await http.post(f"/studio/quotes/{quote['id']}/start", **options)


async def test_the_quoted_capture_is_bought_once_even_across_a_restart(tmp_path, monkeypatch, autojump_clock):
    async with runs_world(tmp_path, monkeypatch) as world:
        async with world.gateway() as http:
            settings = {"model": "me/Tiny", "data": await upload(http), "max_steps": 30}
            await quote_of(http, settings)
            settings["run_name"] = "second"
            quote = await quote_of(http, settings)
            assert quote["steps"] == 30
            assert quote["estimate"]["not_verified"] == "no capable juror is online besides the worker"
            assert (await http.get("/runs")).json()["data"] == []
            assert (await start(http, quote, headers={"x-api-key": world.keys.add("other")})).status_code == 404
            ids = []

            async def click():
                ids.append((await start(http, quote)).json()["id"])

            async with trio.open_nursery() as nursery:
                nursery.start_soon(click)
                nursery.start_soon(click)
            run = await run_with(http, ids[0])
            assert ids == [run["id"]] * 2
            assert (run["status"], run["given"], len(world.captured)) == ("succeeded", settings, 1)
            assert run["settings"]["run_name"] == "second"
            assert "max_cost" not in run["settings"]
            await trio.sleep(60)
            job = (await http.get(f"/jobs/{run['jobs'][0]}")).json()
            assert 0 < job["cost_micro_cyx"] <= quote["providers"][0]["cost_micro_cyx"]  # A node may bid less.
            assert world.session.job_index.find(job["job_id"]).placed.max_cost == quote["limit_micro_cyx"]
            next_quote = await quote_of(http, settings)
        async with world.gateway() as http:
            assert (await start(http, quote)).json()["id"] == run["id"]
            assert (await start(http, next_quote)).status_code == 404
            assert len((await http.get("/runs")).json()["data"]) == 1


async def test_a_quote_that_became_dearer_or_unverified_buys_nothing(tmp_path, monkeypatch, autojump_clock):
    async with runs_world(tmp_path, monkeypatch, nodes=2) as world, world.gateway() as http:
        quote = await quote_of(http, {"model": "me/Tiny", "data": await upload(http)})
        assert quote["estimate"]["not_verified"] == ""
        with monkeypatch.context() as patch:
            price_at = JobRequest.price_at
            patch.setattr(JobRequest, "price_at", lambda *arguments: 2 * price_at(*arguments))
            assert "has risen" in (await start(http, quote)).text
        juror = world.laptop.world.peers[0]
        await juror.node.registrar.retire()
        world.laptop.world.kill(juror)
        await trio.sleep(JUROR_RETURN_S + 30)
        assert "no longer be verified" in (await start(http, quote)).text
        await trio.sleep(FORM_IDLE_S)
        assert "has expired" in (await start(http, quote)).text
        assert (await http.get("/runs")).json()["data"] == []


async def test_another_learning_rate_or_epoch_count_is_captured_only_at_the_start(
    tmp_path, monkeypatch, autojump_clock
):
    async with runs_world(tmp_path, monkeypatch) as world, world.gateway() as http:
        settings = {"model": "me/Tiny", "data": await upload(http)}
        first = await quote_of(http, settings | {"learning_rate": 0.5})
        second = (await http.post("/studio/quotes", json=settings | {"epochs": 6})).json()
        assert (second["steps"], len(world.captured)) == (2 * first["steps"], 1)
        assert second["limit_micro_cyx"] > first["limit_micro_cyx"]
        run = await run_with(http, (await start(http, second)).json()["id"])
        ordered = world.captured[1].spec.given()
        assert (run["status"], ordered["epochs"], ordered.get("learning_rate")) == ("succeeded", 6, None)


async def never_place(*_, **__):
    await trio.sleep_forever()


async def test_a_restart_before_the_order_keeps_the_quoted_data_limit_and_jury(tmp_path, monkeypatch, autojump_clock):
    async with runs_world(tmp_path, monkeypatch, nodes=2) as world:
        with monkeypatch.context() as patch:
            patch.setattr(Orders, "place", never_place)
            async with world.gateway() as http:
                quotes = [await quote_of(http, {"model": "me/Tiny", "data": await upload(http)}) for _ in range(2)]
                same, changed = [(await start(http, quote)).json()["id"] for quote in quotes]
        await trio.Path(world.captured[1].spec.data).write_text('{"text": "b"}')
        place = Orders.place
        ordered_terms = []

        async def observe(orders, key, request, **options):
            ordered_terms.append((request.terms.max_cost, request.terms.min_jurors))
            return await place(orders, key, request, **options)

        monkeypatch.setattr(Orders, "place", observe)
        async with world.gateway() as http:
            assert (await run_with(http, same))["status"] == "succeeded"
            assert (await run_with(http, changed))["error"]["param"] == "data"
        assert ordered_terms == [(quotes[0]["limit_micro_cyx"], 1)]


async def test_a_run_that_cannot_be_bought_has_a_reason_and_no_id(tmp_path, monkeypatch, autojump_clock):
    async with runs_world(tmp_path, monkeypatch) as world, world.gateway() as http:
        settings = {"model": "me/Tiny", "data": await upload(http)}
        for name in ("max_cost", "budget"):
            quote = await quote_of(http, settings | {name: "0.000001"})
            assert (quote.get("id"), quote["refusal"]["field"]) == (None, name)
        with monkeypatch.context() as patch:
            patch.setattr(TrainOrder, "ranks", 8)
            quote = await quote_of(http, settings)
            assert (quote.get("id"), quote["providers"][0]["obstacle"]) == (None, "has too few GPUs")
        settings["required_device"] = "cuda"
        quote = await quote_of(http, settings)
        assert (quote.get("id"), quote["providers"][0]["obstacle"]) == (None, "has another device or region")
        assert (await quote_of(http, settings | {"wait": "1h", "max_cost": 2}))["limit_micro_cyx"] == 2_000_000


async def test_a_form_abandons_only_its_own_work_and_a_key_keeps_few_quotes(tmp_path, monkeypatch, autojump_clock):
    async with runs_world(tmp_path, monkeypatch) as world, world.gateway() as http:
        settings = {"model": "me/Tiny", "data": await upload(http)}
        for seed, form in enumerate("abb"):
            await http.post(f"/studio/quotes?form={form}", json=settings | {"seed": seed})
            await trio.sleep(1)
        await trio.sleep(60)
        oldest = await quote_of(http, settings | {"seed": 0}, "a")
        assert [task.spec.seed for task in world.captured] == [0, 2]
        for rank in range(FORM_TASKS_MAX):
            await quote_of(http, settings | {"rank": rank + 1})
        assert (await start(http, oldest)).status_code == 404


async def test_forms_follow_the_rules_for_sources_and_name_every_error(tmp_path, monkeypatch, autojump_clock):
    async with runs_world(tmp_path, monkeypatch) as world, world.gateway() as http:
        settings = {"model": "me/Tiny", "data": await upload(http, "-my chats")}
        for route in ("previews", "quotes", "command"):
            for name in ("model", "data", "adapter"):
                response = await http.post(f"/studio/{route}", json=settings | {name: str(tmp_path)})
                assert response.json()["error"]["param"] == name
        mistakes = {"rank": 0, "learning_rate": "fast", "wait": "5", "best": True}
        errors = (await http.post("/studio/settings", json=settings | mistakes)).json()["errors"]
        assert {error["field"] for error in errors} == mistakes.keys()

        settings["validation"] = await upload(http, "-my chats")
        command = (await http.post("/studio/command", json=settings)).json()
        assert command["line"] == 'cyxnode finetune me/Tiny "_my chats.jsonl" --validation "validation-_my chats.jsonl"'
        assert [file["id"] for file in command["downloads"]] == [settings["data"], settings["validation"]]


async def test_an_edit_is_quoted_without_waiting_for_more_nodes(tmp_path, monkeypatch, autojump_clock):
    async with runs_world(tmp_path, monkeypatch) as world, world.gateway() as http:
        settings = {"model": "me/Tiny", "data": await upload(http)}
        await quote_of(http, settings)
        settings["learning_rate"] = 0.001
        with monkeypatch.context() as patch:
            patch.delattr(type(world.session), "estimate")
            quote = await quote_of(http, settings)
        assert quote == await quote_of(http, settings)
