"""Every route of the gateway is tried, so a new one is covered without being listed here."""

import json
import re

import httpx
import pytest

from cyxnode.gateway.app import gateway
from cyxnode.gateway.batches.internal_request import post_internally
from cyxnode.gateway.routes.declaration import declared_in
from cyxnode.gateway.studio import group, hub
from cyxnode.gateway.studio.setup import routes as setup
from cyxnode.node.status.home import HomeReader
from cyxnode.node.status.page.web import dashboard_routes, loopback_app
from support.gateway.gateway_world import opened_with_stopped_clock

PUBLIC_PATHS = {"/", "/api/version", "/openapi.json", "/assets/x", "/licenses.txt", "/v1/studio/access"}


def inner_app(app):
    while not hasattr(app, "routes"):
        app = app.app
    return app


def requests_of(routes):
    requests = [(method, re.sub(r"\{.*?\}", "x", route.path)) for route in routes for method in route.methods]
    assert requests
    return requests


def group_requests(app):
    paths = {declaration.path for declaration in declared_in([group, hub, setup])}
    return requests_of(route for route in inner_app(app).routes if route.path in paths or "/group" in route.path)


def client_of(app, key="", **headers):
    transport = httpx.ASGITransport(app)
    return httpx.AsyncClient(transport=transport, base_url="http://127.0.0.1", headers={"x-api-key": key, **headers})


async def assert_refused(client, requests, status):
    """Send the reading requests first and stop at the first that passes, so that a broken guard starts nothing."""
    for request in sorted(requests, key=lambda request: (request[0] != "GET", request[1])):
        assert (await client.request(*request)).status_code == status, request


async def test_every_change_and_all_data_need_a_valid_key(tmp_path, autojump_clock):
    async with opened_with_stopped_clock(tmp_path / "buyer", autojump_clock) as world:
        app = gateway(world.context)
        removed_key = world.context.keys.add("removed", sees_all=True)
        assert (await client_of(app, removed_key).get("/v1/files")).status_code == 200
        world.context.keys.remove("removed")
        requests = [
            (method, path)
            for method, path in requests_of(inner_app(app).routes)
            if method not in ("GET", "HEAD") or path not in PUBLIC_PATHS
        ]
        for key in ("", "cyx-wrong", removed_key):
            await assert_refused(client_of(app, key), requests, 401)


@pytest.mark.parametrize("no_key", [False, True])
async def test_every_route_refuses_foreign_hosts_and_origins(tmp_path, autojump_clock, no_key):
    async with opened_with_stopped_clock(tmp_path / "buyer", autojump_clock) as world:
        app = gateway(world.context, no_key=no_key)
        owner_key = world.context.keys.add("owner", sees_all=True)
        requests = requests_of(inner_app(app).routes)
        for headers in ({"host": "other.example"}, {"origin": "https://other.example"}, {"origin": "null"}):
            await assert_refused(client_of(app, owner_key, **headers), requests, 403)


@pytest.mark.parametrize("no_key", [False, True])
async def test_only_the_owner_key_reaches_the_group(tmp_path, autojump_clock, no_key):
    async with opened_with_stopped_clock(tmp_path / "buyer", autojump_clock) as world:
        app = gateway(world.context, no_key=no_key)
        requests = [*group_requests(app), ("GET", "/v1/%67roup/invite")]
        for key in (world.key, "", "cyx-wrong") if no_key else (world.key,):
            client = client_of(app, key, origin="http://localhost:3000")
            await assert_refused(client, requests, 403)
            link = await client.post("/v1/studio/downloads", json={"path": "/v1/group/invite"})
            assert (await client.get(link.json()["url"])).status_code == 403
        owner_key = world.context.keys.add("owner", sees_all=True)
        assert (await client_of(app, owner_key).get("/v1/group")).status_code == 200


async def test_a_batch_does_not_reach_the_group(tmp_path, autojump_clock):
    async with opened_with_stopped_clock(tmp_path / "buyer", autojump_clock) as world:
        app = gateway(world.context)
        keys = world.context.keys
        owner_key = keys.add("owner", sees_all=True)
        client = client_of(app, owner_key)
        for path in sorted({path for _, path in group_requests(app)}):
            line = json.dumps({"custom_id": "1", "method": "POST", "url": path, "body": {}})
            file = await client.post("/v1/files", data={"purpose": "batch"}, files={"file": line})
            batch = await client.post("/v1/batches", json={"input_file_id": file.json()["id"], "endpoint": path})
            assert batch.json()["error"]["param"] == "endpoint"
            status = 403 if ("POST", path) in group_requests(app) else 405
            for key in (*keys.owners(), keys.authenticate(owner_key)):
                assert (await post_internally(inner_app(app), key, path, b"{}"))[0] == status


async def test_a_dashboards_port_has_no_route_that_changes_anything(tmp_path, autojump_clock):
    async with opened_with_stopped_clock(tmp_path / "buyer", autojump_clock) as world:
        routes = dashboard_routes(HomeReader(tmp_path))
        assert {method for method, _ in requests_of(routes)} == {"GET", "HEAD"}
        requests = set(requests_of(inner_app(gateway(world.context)).routes)) - set(requests_of(routes))
        client = client_of(loopback_app(routes, "key"), world.context.keys.add("owner", sees_all=True))
        await assert_refused(client, requests, 404)


@pytest.mark.parametrize(("no_key", "levels"), [(False, "owner key none none"), (True, "owner open open open")])
async def test_the_page_learns_what_its_key_allows(tmp_path, autojump_clock, no_key, levels):
    async with opened_with_stopped_clock(tmp_path / "buyer", autojump_clock) as world:
        app = gateway(world.context, no_key=no_key)
        keys = (world.context.keys.add("owner", sees_all=True), world.key, "cyx-wrong", "")
        reports = [(await client_of(app, key).get("/v1/studio/access")).json() for key in keys]
        assert [report["level"] for report in reports] == levels.split()
        assert (reports[0]["workspace"] == reports[1]["workspace"]) is no_key
