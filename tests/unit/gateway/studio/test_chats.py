"""The studio's chats, answered by simulated nodes in virtual time."""

import json
from contextlib import asynccontextmanager

import httpx
import pytest
import trio

from cyxnode.gateway.app import gateway
from cyxnode.gateway.studio.chat import chats, routes
from cyxnode.gateway.studio.chat.stored import ChatSettings, Exchange, Reply, dialogue
from support.gateway.api_contract import checked
from support.gateway.gateway_world import opened
from support.serving.scripted_hosts import run_threads_inline
from support.serving.scripted_models import ScriptedModels

pytestmark = pytest.mark.slow
CHATS = "/v1/studio/chats"
PROMPT = {"prompt": "Hi", "models": ["sim"]}
SCRIPT = [{"reasoning": "Hm."}, *20 * [{"text": "la "}]]


def client(service):
    transport = httpx.ASGITransport(checked(gateway(service.context)))
    return httpx.AsyncClient(transport=transport, base_url="http://127.0.0.1", headers={"x-api-key": service.key})


@pytest.fixture
def chatting(tmp_path, monkeypatch):
    run_threads_inline(monkeypatch)

    @asynccontextmanager
    async def open_gateway():
        models = ScriptedModels(SCRIPT)
        async with opened(tmp_path, nodes=1, serve=lambda _: models) as service, client(service) as http:
            yield http, service, models.tasks

    return open_gateway


async def ask(http, path=CHATS, **fields):
    response = await http.post(path, json=PROMPT | fields)
    assert response.status_code == 202, response.text
    return f"{CHATS}/{response.json()['id']}"


async def streamed(http, path):
    """Return the replies of each event."""
    lines = (await http.get(f"{path}/events")).text.splitlines()
    return [json.loads(line[6:])["replies"] for line in lines[2:] if line.startswith("data: ")]


async def first_reply(http, path):
    return (await http.get(path)).json()["exchanges"][0]["replies"][0]


async def test_replies_stream_with_one_seed_and_cost_what_the_key_is_charged(autojump_clock, chatting):
    async with chatting() as (http, service, tasks):
        path = await ask(http, models=["sim", "sim", "absent"], settings={"system": "Be brief.", "top_p": 0.5})
        events = await streamed(http, path)
        assert {replies[0]["text"] for replies in events} >= {"", "la ", 10 * "la ", 20 * "la "}
        assert [reply["state"] for reply in events[-1]] == ["complete", "complete", "failed"]
        assert events[-1][0]["reasoning"] == "Hm." and events[-1][2]["error"] == "no node serves 'absent'"
        assert tasks[0] == tasks[1] and tasks[0].seed
        assert (tasks[0].system, tasks[0].top_p_ppm) == ("Be brief.", 500_000)
        await streamed(http, await ask(http, path, prompt="More"))
        (reply,) = (
            await streamed(http, await ask(http, path, prompt="Less", replaces_last=True, settings={"max_tokens": 3}))
        )[-1]
        assert reply["state"] == "length"
        assert [turn.role for turn in tasks[-1].turns] == ["user", "assistant"]
        chat = (await http.get(path)).json()
        assert [exchange["prompt"] for exchange in chat["exchanges"]] == ["Hi", "Less"]
        spent = service.context.budgets.spent(service.context.keys.authenticate(service.key)).total
        assert chat["earlier_cost_micro_cyx"] + reply["cost_micro_cyx"] == spent > reply["cost_micro_cyx"] > 0


async def test_an_unwatched_reply_is_stored_as_it_grows_and_can_be_stopped(autojump_clock, chatting):
    async with chatting() as (http, service, _), client(service) as next_gateway:
        path = await ask(http)
        with trio.fail_after(600):
            while not (stored := await first_reply(next_gateway, path))["text"]:  # noqa: ASYNC110
                await trio.sleep(0.1)
        assert stored["state"] == "interrupted"
        assert (await http.post(path, json=PROMPT)).status_code == 409
        await http.post(f"{path}/stop")
        reply = await first_reply(next_gateway, path)
        assert reply["state"] == "stopped" and reply["cost_micro_cyx"] > 0
        assert len(stored["text"]) <= len(reply["text"]) < 60


async def test_a_chat_belongs_to_its_key_and_stays_deleted(autojump_clock, chatting):
    async with chatting() as (http, service, _):
        path = await ask(http)
        other = {"x-api-key": service.context.keys.add("other")}
        assert (await http.get(CHATS, headers=other)).json()["data"] == []
        for method, suffix in ("GET", ""), ("GET", "/events"), ("POST", ""), ("POST", "/stop"), ("DELETE", ""):
            assert (await http.request(method, path + suffix, json=PROMPT, headers=other)).status_code == 404
        assert [header["title"] for header in (await http.get(CHATS)).json()["data"]] == ["Hi"]
        await http.delete(path)
        await trio.sleep(60)
        assert (await http.get(CHATS)).json()["data"] == []


async def test_bad_input_and_limits_are_refused(autojump_clock, chatting, monkeypatch):
    async with chatting() as (http, _, _):
        for field, changes in {
            "prompt": {"prompt": " "},
            "models": {"models": 4 * ["sim"]},
            "settings": {"settings": {"temprature": 1}},
            "settings.temperature": {"settings": {"temperature": "0,5"}},
        }.items():
            assert (await http.post(CHATS, json=PROMPT | changes)).json()["error"]["param"] == field
        assert "a number from 0 to 1" in (await http.post(CHATS, json=PROMPT | {"settings": {"top_p": 2}})).text
        monkeypatch.setattr(chats, "ACTIVE_CHATS_MAX", 1)
        monkeypatch.setattr(chats, "EXCHANGES_MAX", 1)
        monkeypatch.setattr(chats, "STORED_BYTES_MAX", 1)
        path = await ask(http)
        assert (await http.post(CHATS, json=PROMPT)).status_code == 429
        await streamed(http, path)
        assert "start a new chat" in (await http.post(path, json=PROMPT)).text
        assert "delete some chats" in (await http.post(CHATS, json=PROMPT)).text


def test_each_model_continues_its_own_replies():
    def exchange(prompt, **texts):
        replies = [Reply(model=model, text=text) for model, text in texts.items()]
        return Exchange(prompt=prompt, settings=ChatSettings(), replies=replies)

    history = [exchange("1", base="b1", tuned="t1"), exchange("2", base="", tuned="t2")]
    latest = exchange("3", tuned="", new="", base="")
    texts = [" ".join(turn.text for turn in dialogue(history, latest, column)) for column in range(3)]
    assert texts == ["1 t1 2 t2 3", "1 t1 2 t2 3", "1 b1 3"]


async def test_a_reply_has_its_duration_as_soon_as_it_has_ended(autojump_clock, chatting, monkeypatch):
    """The page reads no event after the one in which the last reply has ended."""
    reply = Reply(model="sim")
    monkeypatch.setattr(routes, "Reply", lambda model: reply)
    seen = set()

    class Observer(trio.abc.Instrument):
        def after_task_step(self, task):
            seen.add((reply.state, reply.duration_s is not None))

    async with chatting() as (http, _, _):
        trio.lowlevel.add_instrument(Observer())
        await streamed(http, await ask(http))
    assert seen == {("active", False), ("complete", True)}
