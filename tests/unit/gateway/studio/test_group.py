"""The group's routes on a home whose network and node are stopped. tests/studio/ has them on a running one."""

import subprocess
import sys
from pathlib import Path

import httpx
import pytest
import trio
from msgspec.structs import replace
from starlette.applications import Starlette

from cyxnode.client.network.joining import join_network
from cyxnode.client.profile import save_key
from cyxnode.gateway.auth.gate import AuthMiddleware
from cyxnode.gateway.auth.keys import Keys
from cyxnode.gateway.errors import error_response
from cyxnode.gateway.routes.declaration import declared_in
from cyxnode.gateway.routes.serving import bind, shared
from cyxnode.gateway.studio import group as group_routes
from cyxnode.gateway.studio.group import GroupContext
from cyxnode.ledger.client import routes
from cyxnode.node.checks import background
from cyxnode.node.network.addresses import peer_address
from cyxnode.node.network.managing import list_members
from cyxnode.node.network.registry import MemberRegistry, share_with_own_home
from cyxnode.node.network.state import CURRENT_INVITE, NetworkFolder, NetworkState
from cyxnode.node.owner.hours import parse_hours
from cyxnode.node.owner.rules import HoursRule, PauseRule
from cyxnode.node.process import NodeProcess
from cyxnode.protocol.errors import CyxError
from cyxnode.protocol.units import base58
from support.gateway.api_contract import checked
from support.harness.patience import HANG_S
from support.network.invite_world import SAMPLE, write_invite
from support.network.transport_world import key
from support.processes import other_platforms
from support.processes.commands import in_process

NODE = "/v1/group/nodes/node"


@pytest.fixture
def home(tmp_path):
    (tmp_path / "node").mkdir()
    (tmp_path / "node" / "up.toml").write_text('[chosen]\nhours = "22-7"\n')
    return tmp_path


@pytest.fixture
def network(home, monkeypatch):
    """The folder of a network that `home` has founded, with the members ada and bob."""
    monkeypatch.setattr(routes, "_moved", {})
    folder = NetworkFolder.of(home)
    save_key(folder.path / "bootstrap" / "key.json", key(0))
    state = NetworkState(
        name="lab",
        host="",
        listen="127.0.0.1",
        rpc_port=1,
        peer_port=2,
        min_jurors=0,
        invite_path="my lab.invite",
        token="",
        genesis=SAMPLE.genesis,
        predates_list=False,
    )
    folder.save(state)
    registry = MemberRegistry(folder, state)
    registry.enrol(key(1).node_id, "ada")
    registry.enrol(key(2).node_id, "bob")
    invite = registry.with_invite_token(replace(SAMPLE, bootstrap=(peer_address("127.0.0.1", 2, key(0).node_id),)))
    join_network(home, write_invite(folder.path / CURRENT_INVITE, invite), verify=False)
    share_with_own_home(folder, registry.signed)
    return folder


def open_client(home, nursery, *, is_owner=True, no_key=False):
    keys = Keys(home / "requester" / "keys")
    secret = keys.add(f"key{len(keys.all())}", sees_all=is_owner)
    group = GroupContext(home / "requester", nursery)
    table = [bind(declaration, shared(group)) for declaration in declared_in([group_routes])]
    app = Starlette(routes=table, exception_handlers={CyxError: lambda _, error: error_response("", error)})
    transport = httpx.ASGITransport(checked(AuthMiddleware(app, keys, error_response, open=no_key)))
    return httpx.AsyncClient(transport=transport, base_url="http://127.0.0.1", headers={"x-api-key": secret})


@pytest.fixture
async def client(home, nursery):
    async with open_client(home, nursery) as client:
        yield client


async def finished_checks(client):
    with trio.fail_after(HANG_S):
        while True:
            run = (await client.get("/v1/group/checks")).json()
            if run["state"] != "running":
                return run
            await trio.sleep(0.05)


@pytest.mark.parametrize("no_key", [False, True])
async def test_every_route_needs_an_owner_key(home, nursery, no_key):
    (home / "config.toml").write_text("[broken")  # Even a check that slipped through would end before it connects.
    async with open_client(home, nursery, is_owner=False, no_key=no_key) as guest:
        for method, path in ((route.method, route.path) for route in declared_in([group_routes])):
            url = path.format(name="node")
            assert (await guest.request(method, url)).status_code == 403, path
            assert (await guest.request(method, url, headers={"x-api-key": ""})).status_code in (401, 403), path
    async with open_client(home, nursery, no_key=no_key) as owner:
        assert (await owner.get("/v1/group")).json()["nodes"][0]["pause"] == "none"


async def test_a_member_sees_the_list_but_cannot_change_it(network, client):
    network.path.rename(network.path.with_name("elsewhere"))
    group = (await client.get("/v1/group")).json()
    assert [row["name"] for row in group["membership"]["homes"][1:]] == ["ada", "bob"]
    assert group["can"] == {"invite": False, "remove": False, "control": True, "check": True}
    for method, path in (("GET", "invite"), ("POST", "invite/replace"), ("DELETE", "members/ada")):
        assert (await client.request(method, f"/v1/group/{path}")).status_code == 409


async def test_a_stopped_network_removes_a_member_and_withholds_the_revoked_invite(home, network, client):
    invite = (await client.get("/v1/group/invite")).json()
    assert invite["text"] == (network.path / CURRENT_INVITE).read_text()
    assert invite["sell_command"] == "cyxnode up 'my lab.invite'"
    assert "no other machine" in invite["warnings"][0] and "is stopped" in invite["warnings"][1]
    result = (await client.delete(f"/v1/group/members/{base58(key(1).node_id)}")).json()
    assert result["removed"] == "ada" and "the network is stopped" in result["warnings"][0]
    assert [member.name for member in list_members(home).removed] == ["ada"]
    assert "is revoked" in (await client.get("/v1/group/invite")).text
    group = (await client.get("/v1/group")).json()
    assert group["is_founder"] and not group["is_hosting"]
    assert "founder's own home" in (await client.delete(f"/v1/group/members/{group['own_home']}")).text


async def test_the_routes_and_the_commands_share_the_pause(home, client):
    rule = PauseRule(home / "node")
    assert (await client.post(f"{NODE}/pause", json={"after_job": True})).json()["pause"] == "after_job"
    assert rule.check(0)[0].after_job
    in_process(home, "pause")
    assert (await client.post(f"{NODE}/pause", json={"after_job": True})).json()["pause"] == "now"
    assert (await client.post(f"{NODE}/resume")).json()["pause"] == "none"
    assert rule.check(0) == []


async def test_new_hours_replace_the_saved_ones(home, client):
    noon_s, _ = parse_hours("12-13").period(30_000_000)
    rule = HoursRule(parse_hours("22-7"), lambda: noon_s, home / "node")
    assert rule.check(0)
    for text, expected_hours, works in (
        ("9-17", "09:00-17:00", True),
        ("1-2", "01:00-02:00", False),
        (None, None, True),
    ):
        assert (await client.put(f"{NODE}/hours", json={"hours": text})).json()["hours"] == expected_hours
        assert (rule.check(0) == []) is works
        assert (rule.seconds_left() > 0) is works


@pytest.mark.parametrize("content", [b"", b"22:00-", b"\xff\x00"])
async def test_unreadable_hours_stop_work_until_they_are_set_again(home, client, content):
    path = home / "node" / "hours"
    path.write_bytes(content)
    rule = HoursRule(None, folder=path.parent)
    [reason] = rule.check(0)
    assert "cannot be read" in reason.why and str(home) not in reason.why
    [note] = (await client.get("/v1/group")).json()["nodes"][0]["notes"]
    assert f"{path} cannot be read" in note
    assert (await client.put(f"{NODE}/hours", json={"hours": None})).json()["notes"] == []
    assert rule.check(0) == []


@pytest.mark.parametrize("body", [{}, {"hours": ""}, {"hours": "7-7"}, {"hours": "25-3"}, {"hours": 7}, {"hour": None}])
async def test_invalid_hours_change_nothing(client, body):
    response = await client.put(f"{NODE}/hours", json=body)
    assert (response.status_code, response.json()["error"]["param"]) == (400, "hours")
    assert (await client.get("/v1/group")).json()["nodes"][0]["hours"] == "22:00-07:00"


async def test_a_running_node_has_the_hours_of_its_start(home, client):
    process = NodeProcess(home / "node")
    with process.claimed():
        process.enter("ready", {"node": "id", "hours": "01:00-02:00"})
        assert (await client.get("/v1/group")).json()["nodes"][0]["hours"] == "01:00-02:00"


@pytest.mark.parametrize("name", ["requester", "missing", "%2e%2e", "%00"])
async def test_only_the_homes_nodes_are_controlled(client, name):
    response = await client.post(f"/v1/group/nodes/{name}/pause")
    assert response.status_code == 404 and "name one of node" in response.text


async def test_a_doctor_that_cannot_start_is_reported_also_after_a_restart(home, nursery, client):
    (home / "config.toml").write_text("[broken")
    await client.post("/v1/group/checks")
    run = await finished_checks(client)
    assert run["state"] == "failed" and "config.toml" in run["error"]
    async with open_client(home, nursery) as restarted:
        assert (await restarted.get("/v1/group/checks")).json() == run


async def test_checks_run_one_at_a_time(home, client, monkeypatch):
    checked_names = []
    may_finish = trio.Event()

    async def run_doctor(_, name):
        checked_names.append(name)
        await may_finish.wait()
        return ()

    monkeypatch.setattr(background, "_run_doctor", run_doctor)
    with NodeProcess(home / "second").claimed():
        first = (await client.post("/v1/group/checks")).json()
        assert (await client.post("/v1/group/checks", json={"node": "node"})).json() == first
        assert (await client.post("/v1/group/checks", json={"node": "second"})).status_code == 409
    may_finish.set()
    assert (await finished_checks(client))["state"] == "done"
    assert checked_names == ["node"]


@pytest.mark.slow
def test_a_laptop_without_linux_sees_its_group_without_torch(home, network):
    script = """
import pathlib, sys
from support.processes import like_windows
like_windows.hide_linux()
from cyxnode.gateway.studio.group import group_overview
group = group_overview(pathlib.Path(sys.argv[1]))
print(len(group.membership.homes), group.can.control, group.can.check, "torch" in sys.modules)
"""
    (home / "node" / "paused").touch()
    tests = Path(other_platforms.__file__).parents[2]
    result = subprocess.run([sys.executable, "-c", script, home], cwd=tests, capture_output=True, text=True)
    assert result.stdout.split() == ["3", "False", "False", "False"], result.stderr
