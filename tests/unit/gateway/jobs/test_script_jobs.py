"""The gateway neither submits nor reruns a script, and shows one only to the owner."""

from __future__ import annotations

from itertools import product

import msgspec
import pytest
import trio

from cyxnode.client.requester.packed import write_packed
from cyxnode.client.requester.script_results import StoredScript
from cyxnode.extensions.scripts.buyer.request import script_request
from cyxnode.gateway.auth.orders import Orders
from cyxnode.gateway.description import DECLARATIONS
from cyxnode.gateway.refusals import Refused
from cyxnode.protocol.envelope import codec
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.order import ScriptOrder
from cyxnode.protocol.scripts import FileEntry, Manifest, ScriptExit, ScriptResult
from cyxnode.scheduler.buyer.network_kinds import MemberMarket, OpenMarket
from cyxnode.scheduler.buyer.terms import JobTerms
from support.gateway.gateway_world import opened

pytestmark = pytest.mark.slow
SOURCE = b"print('hello')"
LOG = b"\x1b]0;title\x07<b>token-in-the-log</b>\n"
ORDER_PATHS = ("/v1/jobs", "/v1/runs", "/v1/fine_tuning/jobs", "/v1/batches", "/v1/studio/quotes")


def request_for_script():
    manifest = codec.encode(Manifest(files=(FileEntry(path="train.py", size=len(SOURCE), cid=cid_of(SOURCE)),)))
    order = ScriptOrder(
        runs="script",
        command=("train.py", "--key", "private argument"),
        variables=(("CYXNODE_COMMIT", "abc123-dirty"), ("MODE", "private-value")),
        manifest=cid_of(manifest),
        contents=(cid_of(SOURCE),),
        secret=bytes(32),
    )
    return script_request(order, {cid_of(manifest): manifest, cid_of(SOURCE): SOURCE}, JobTerms(budget=1_000_000), {})


@pytest.fixture
async def gateway(tmp_path, autojump_clock):
    async with opened(tmp_path, nodes=1, min_jurors=0) as opened_gateway:
        yield opened_gateway


@pytest.fixture
def keys(gateway):
    return {"guest": gateway.key, "owner": gateway.context.keys.add("owner", sees_all=True)}


@pytest.fixture
async def job_id(gateway, monkeypatch):
    """An ended script job of the command line, whose result is on this machine but for one checkpoint."""
    monkeypatch.setattr(OpenMarket, "adapted", MemberMarket.adapted)  # No node of this network will bid.
    session = gateway.context.session
    job_id = await session.submit(request_for_script())
    await session.cancel(job_id)
    job_log = await session.ended(job_id)
    script = StoredScript(job_log, session.job_index.results_folder(job_log))
    paths = ("checkpoint-5/model.bin", "secret-report.html")
    files = tuple(FileEntry(path=path, size=len(SOURCE), cid=cid_of(SOURCE)) for path in paths)
    result = ScriptResult(
        exit=ScriptExit(cause="exited", code=3), files=files, log=cid_of(LOG), log_bytes=len(LOG), seconds=1
    )
    script.folder.mkdir(parents=True)
    (script.folder / paths[1]).write_bytes(SOURCE)
    script.log.write_bytes(LOG)
    script.path("manifest").write_bytes(codec.encode(result))
    return job_id


async def test_no_route_takes_a_script_as_an_order_or_a_packed_file(gateway, keys, tmp_path):
    context = gateway.context
    request = request_for_script()
    order = msgspec.json.decode(msgspec.json.encode(request.order))
    write_packed(request, tmp_path / "script.cyx")
    upload = {"file": (tmp_path / "script.cyx").read_bytes()}
    for key in keys.values():
        async with gateway.client(key) as client:
            file_id = (await client.post("/v1/files", data={"purpose": "training"}, files=upload)).json()["id"]
            packed = {"type": "training", "file": file_id}
            bodies = [order, order | {"type": "script"}, packed, packed | {"type": "script"}, {"kind": "script"}]
            for path, body in product(ORDER_PATHS, bodies):
                assert (await client.post(path, json=body)).status_code == 400, (path, body)
            assert "another kind of job" in (await client.post("/v1/jobs", json=packed)).text
    for key in context.keys.all():
        with pytest.raises(Refused, match="neither submits nor reruns"):  # Every route submits through this.
            await Orders(context.session, context.budgets).place(key, request)
    assert not context.session.job_index.latest(1)


async def test_no_route_reruns_a_script_and_only_the_owner_sees_its_log_and_files(gateway, keys, job_id):
    job_index = gateway.context.session.job_index
    place = job_index.find(job_id).place
    routes = [
        (route.method, route.path)
        for route in DECLARATIONS
        if "{name}" in route.path and route.method in ("GET", "POST") and "/chats/" not in route.path
    ]
    assert {("POST", "/v1/jobs/{name}/retry"), ("POST", "/v1/runs/{name}/rerun")} <= set(routes)
    responses = {}
    for role, key in keys.items():
        async with gateway.client(key) as client:
            for method, path in routes:
                response = await client.request(method, path.format(name=job_id), json={} if method == "POST" else None)
                assert response.is_client_error or (method, response.status_code) == ("GET", 200), path
                assert SOURCE not in response.content, path
                if role == "guest":
                    assert "token-in-the-log" not in response.text and "secret-report" not in response.text, path
                    assert "private argument" not in response.text and "private-value" not in response.text, path
                responses[role, path] = response
    assert [job_log.place for job_log in job_index.latest(5)] == [place]
    assert responses["owner", "/v1/jobs/{name}/retry"].status_code == 403
    assert responses["guest", "/v1/studio/scripts/{name}"].status_code == 403

    job = responses["owner", "/v1/studio/scripts/{name}"].json()
    assert job["log"].rstrip().endswith("<b>token-in-the-log</b>") and "\x1b" not in job["log"]
    assert job["command_line"] == "train.py --key 'private argument'"
    assert (job["variables"], job["commit"]) == ("MODE=private-value", "abc123-dirty")
    assert job["exit_code"] == 3 and await trio.Path(job["folder"], "secret-report.html").is_file()
    assert job["files"] == [
        {"path": "checkpoint-5/model.bin", "size_bytes": len(SOURCE), "is_downloaded": False},
        {"path": "secret-report.html", "size_bytes": len(SOURCE), "is_downloaded": True},
    ]
