"""A network from before member lists gets one at its next start, and the holders of its invite enrol by themselves."""

import json
import shutil
from pathlib import Path

import pytest
from msgspec.structs import replace

from cyxnode.client.network.display import Display
from cyxnode.client.network.invite import read_invite, sign_invite
from cyxnode.client.network.membership import save_membership
from cyxnode.node.network.managing import list_members
from releases.stored_home import unpack
from support.network.founder_thread import Founder, own_routes  # noqa: F401
from support.processes.commands import in_process


@pytest.fixture(params=["85a2388e", "a2ee86f7"], ids=["0.3.0", "0.4.0"])
def founder(request, tmp_path):
    """The founder's stored home, `old.invite`, and the home `friend`, which has joined with it and has the keys of
    the release's buyer. Only the ports are changed, since the recorded ones may be in use here."""
    unpack(Path(__file__).parent / request.param, tmp_path)
    founder = Founder(tmp_path / "home")
    ports = founder.first_state
    state = replace(founder.folder.require(), rpc_port=ports.rpc_port, peer_port=ports.peer_port)
    state = replace(state, operator_token="operator")  # as `network run` adds one
    founder.folder.save(replace(state, host="127.0.0.1", listen="127.0.0.1", upnp=False, allow_sleep=True))
    invite = read_invite(tmp_path / "friends.invite")
    bootstrap = tuple(address.replace("/4001/", f"/{state.peer_port}/") for address in invite.bootstrap)
    invite = replace(invite, rpc=invite.rpc.replace(":8899/", f":{state.rpc_port}/"), bootstrap=bootstrap)
    raw = sign_invite(invite, founder.folder.key("authority"))
    (tmp_path / "old.invite").write_bytes(raw)
    shutil.copytree(next(tmp_path.glob("[hl]*/requester")), tmp_path / "friend" / "requester")
    save_membership(tmp_path / "friend", invite, raw)
    return founder


def output(home, *words):
    done = in_process(home, *words, "--json")
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def names(founder):
    return [home.name for home in list_members(founder.home).homes]


def test_a_friend_enrols_at_its_next_command_and_keeps_its_money(founder, tmp_path):
    friend = tmp_path / "friend"
    assert Display.of_home(friend).policy.is_group
    with founder.folder.locked(), founder.running():
        assert names(founder) == ["home"]
        balance = output(friend, "wallet", "balance")
    assert names(founder) == ["home", "friend"]
    assert balance["micro_cyx"] > 0


def test_the_old_invite_admits_newcomers_until_it_is_replaced(founder, tmp_path):
    join = ("network", "join", str(tmp_path / "old.invite"))
    with founder.folder.locked(), founder.running():
        assert output(tmp_path / "ann", *join)["home_name"] == "ann"
        assert output(founder.home, "network", "close", "--new-invite")["homes"] == ["home", "ann"]
        assert "no longer accepts this invite" in in_process(tmp_path / "eve", *join).stderr
        assert output(tmp_path / "ben", "network", "join", str(founder.invite))["home_name"] == "ben"
