"""Calls the routes that describe their response on a gateway with content, and lets schemathesis check the results."""

import json
import sys
from base64 import b64encode

import pytest
import trio

from cyxnode.gateway.description import DECLARATIONS, openapi_document
from cyxnode.gateway.openapi import build_openapi
from cyxnode.gateway.routes.declaration import route
from cyxnode.gateway.routes.responses import Deleted
from cyxnode.gateway.studio.runs.exports import Exporter
from support.gateway.api_contract import strict_document, template_of, without_tuples
from support.gateway.gateway_world import opened, opened_with_stopped_clock
from support.gateway.runs_world import POLLS_MAX, run_with, runs_world, simulated_request, upload

pytestmark = pytest.mark.slow
# These need a founded network, a tokenizer or a missing juror. `api_contract` checks them in their own tests.
CHECKED_ELSEWHERE = ("/v1/group", "/v1/studio/previews", "/v1/jobs/{name}/accept")
CHECKED_ELSEWHERE += ("/v1/studio/graphs/data", "/v1/studio/graphs/trained")  # These need real processes and weights.
CHECKED_ELSEWHERE += ("/v1/studio/files/{name}/kind",)
# schemathesis patches Hypothesis for its whole process, which would change the examples of other tests.
VALIDATE = """
import json, sys, requests, schemathesis

document, responses = json.load(sys.stdin)
schema = schemathesis.openapi.from_dict(document)
for method, path, status, text in responses:
    request = requests.Request(method, "http://127.0.0.1" + path).prepare()
    response = schemathesis.Response(status, {"content-type": ["application/json"]}, text.encode(), request, 0, False)
    schema[path][method].validate_response(response)
"""


class Tour:
    """Records successful responses, and refuses empty lists."""

    def __init__(self, http, responses):
        self.http = http
        self.responses = responses
        http.base_url = http.base_url.copy_with(path="/v1")
        http.event_hooks["response"].append(self.record)

    async def record(self, response):
        await response.aread()
        assert response.is_success and response.json().get("data") != [], (response.url, response.text)
        method = response.request.method
        self.responses.append((method, template_of(method, response.url.path), response.status_code, response.text))

    async def get(self, *paths):
        return [(await self.http.get(path)).json() for path in paths][-1]

    async def post(self, path, /, **body):
        return (await self.http.post(path, json=body)).json()


async def visit_inference(tour):
    await tour.post("/completions", model="sim", prompt="Well", max_tokens=4)
    (answer,) = (await tour.get("/network", "/queue", "/answers"))["data"]
    job = "/jobs/" + (await tour.post("/jobs", model="sim", prompt="Well", max_tokens=4))["job_id"]
    assert (await tour.get(f"/answers/{answer['receipt_id']}/receipt", f"{job}/receipt", job))["result"][0]["text"]
    prompt = {"prompt": "Well", "models": ["sim"], "settings": {"max_tokens": 4}}
    chat = "/studio/chats/" + (await tour.post("/studio/chats", **prompt))["id"]
    await tour.post(f"{chat}/stop")
    await tour.post(chat, **prompt)
    await tour.get(chat, "/studio/chats")
    await tour.http.delete(chat)


async def visit_batches(tour):
    line = json.dumps({"custom_id": "1", "url": "/v1/completions", "body": {"model": "sim", "prompt": "Well"}})
    file = (await tour.http.post("/files", data={"purpose": "batch"}, files={"file": line})).json()["id"]
    batch = "/batches/" + (await tour.post("/batches", input_file_id=file, endpoint="/v1/completions"))["id"]
    await tour.get(batch, "/batches", "/files", f"/files/{file}")
    await tour.post(f"{batch}/cancel")


async def visit_forms(tour):
    await tour.get("/run_schemas", "/studio/form", "/studio/access", "http://127.0.0.1/openapi.json")
    assert (await tour.post("/studio/settings", rank=-1))["errors"]
    await tour.http.delete("/files/" + (await tour.post("/studio/example"))["id"])
    await tour.post("/studio/downloads", path="/v1/files")
    for method in ("PUT", "GET", "DELETE"):
        await tour.http.request(method, "/studio/drafts/form", json={"value": [1], "edited_at_ms": 1})
    catalogue = await tour.get("/studio/graphs/catalogue")
    for example in catalogue["examples"]:
        await tour.post(f"/studio/graphs/examples/{example['name']}")
    report = await tour.post("/studio/graphs/check", model_definition=catalogue["templates"][0]["graph"])
    await tour.post("/studio/graphs/code", model_definition=report["model_definition"])
    text = (await tour.post("/studio/graphs/save", graph=report["model_definition"]))["text"]
    await tour.post("/studio/graphs/open", files={"model.json": b64encode(text.encode()).decode()})


async def visit_runs(tour):
    settings = {"model": "me/Tiny", "data": await upload(tour.http), "save_steps": 10, "hold_out": True}
    await tour.post("/studio/command", **settings)
    for _ in range(POLLS_MAX):
        if (quote := await tour.post("/studio/quotes", **settings))["status"] != "working":
            break
        await trio.sleep(5)
    run_id = (await tour.post(f"/studio/quotes/{quote['id']}/start"))["id"]
    (job,) = (await run_with(tour.http, run_id))["jobs"]
    run, tuning, training = (f"/{api}/{run_id}" for api in ("runs", "fine_tuning/jobs", "studio/runs"))
    await tour.get("/jobs", f"/jobs/{job}", f"/jobs/{job}/curves", "/runs", f"{run}/events", f"{run}/curves")
    await tour.get("/fine_tuning/jobs", tuning, f"{tuning}/events", f"{tuning}/checkpoints")
    assert (await tour.get("/studio/runs", "/studio/chat_models", f"{training}/curves", training))["claims"]
    await tour.post(f"{training}/draft")
    await tour.post(f"{training}/evaluation")
    await tour.post(f"{training}/evaluation/stop")
    await tour.get(f"{training}/evaluation")
    export = await tour.post(f"{training}/exports")
    await tour.get(f"{training}/exports")
    await tour.http.delete(f"/studio/exports/{export['id']}")
    new_runs = {
        "runs": await tour.post("/runs", **settings),
        "studio/runs": await tour.post(f"{run}/rerun"),
        "fine_tuning/jobs": await tour.post("/fine_tuning/jobs", model="me/Tiny", training_file=settings["data"]),
    }
    for api, new_run in new_runs.items():
        await tour.post(f"/{api}/{new_run['id']}/cancel")
    await tour.http.put(f"{training}/name", json={"name": "sailor"})
    await tour.http.delete(run)
    await trio.sleep(60)
    await tour.http.delete("/studio/runs/" + new_runs["runs"]["id"])


async def test_real_responses_match_the_document(tmp_path, monkeypatch, autojump_clock):
    responses = []
    monkeypatch.setattr(Exporter, "_start", lambda *_: None)  # It would download the base model.
    async with runs_world(tmp_path / "training" / "buyer", monkeypatch, nodes=2) as world, world.gateway() as http:
        http.headers["x-api-key"] = world.keys.add("owner", sees_all=True)
        tour = Tour(http, responses)
        await visit_forms(tour)
        await visit_runs(tour)
        await tour.post(f"/studio/runs/{await world.session.submit(simulated_request(20))}/follow")
    async with opened(tmp_path / "inference" / "buyer", nodes=1, min_jurors=0) as world, world.client() as http:
        tour = Tour(http, responses)
        await visit_inference(tour)
        assert (await tour.get(f"{world.url}/dashboard/status"))["jobs"]
        await visit_batches(tour)

    typed_routes = {(entry.method, entry.path) for entry in DECLARATIONS if entry.response and not entry.private}
    unvisited = typed_routes - {response[:2] for response in responses}
    assert [(method, path) for method, path in unvisited if not path.startswith(CHECKED_ELSEWHERE)] == []
    text = json.dumps([without_tuples(strict_document()), responses])
    await trio.run_process([sys.executable, "-c", VALIDATE], stdin=text.encode())


async def test_a_bad_query_is_refused_with_its_field_and_fix(tmp_path, autojump_clock):
    async with opened_with_stopped_clock(tmp_path, autojump_clock) as world, world.client() as http:
        for name, text in (("limit", "0"), ("limit", "9" * 30), ("limit", "1.5"), ("order", "up")):
            error = (await http.get("/v1/files", params={name: text})).json()["error"]
            assert (error["param"], error["reason"]) == (name, f"is {text!r}")
            assert error["message"] == f"{name}: {error['reason']} (fix: {error['fix']})"


def test_response_structs_have_distinct_names():
    """Two structs of one name would both be published under their modules' paths."""
    assert [name for name in openapi_document()["components"]["schemas"] if name.startswith("cyxnode")] == []


def test_a_private_route_is_marked():
    @route("DELETE", "/v1/studio/example", private=True)
    async def remove_example() -> Deleted:
        return Deleted("example")

    assert build_openapi(remove_example.declarations)["paths"]["/v1/studio/example"]["delete"]["x-private"]


def test_a_docstring_becomes_the_summary_and_the_description():
    @route("DELETE", "/v1/example")
    async def remove_example() -> Deleted:
        """Remove the example.

        Its files
        stay.

        It is free.
        """
        return Deleted("example")

    operation = build_openapi(remove_example.declarations)["paths"]["/v1/example"]["delete"]
    assert operation["summary"] == "Remove the example."
    assert operation["description"] == "Its files stay.\n\nIt is free."
