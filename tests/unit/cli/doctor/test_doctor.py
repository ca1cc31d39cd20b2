"""Which address `cyxnode doctor` examines."""

import json
import socket

import pytest
import trio

from cyxnode.client.profile import Profile
from cyxnode.client.seeds import SeedSources
from cyxnode.node.checks import machine
from cyxnode.node.checks.examination import Examination
from cyxnode.node.process import NodeProcess


@pytest.mark.parametrize(("typed", "examined"), [((), "127.0.0.1:4555"), (("--listen", "127.0.0.1:0"), "127.0.0.1:0")])
def test_the_address_that_up_saved_replaces_only_the_default(command, home, monkeypatch, typed, examined):
    (home / "node").mkdir(parents=True)
    (home / "node" / "up.toml").write_text('[chosen]\nlisten = "127.0.0.1:4555"\n')
    addresses = []
    monkeypatch.setattr(Examination, "checks", lambda self: addresses.append(self.listen) or ())
    command("doctor", *typed)
    assert addresses == [examined]


def test_a_fresh_home_has_one_warning_about_its_network_and_no_failure(command, monkeypatch):
    monkeypatch.setattr(machine, "check_packages", list)
    monkeypatch.setattr(machine, "check_sandbox", list)
    monkeypatch.setattr(machine, "check_disk", lambda home: [])
    result = command("doctor", "--json")
    levels = {row["check"]: row["level"] for row in json.loads(result.out)}
    assert result.code == 0 and (levels["key"], levels["port"], levels["network"]) == ("ok", "ok", "warning")
    assert "rpc" not in levels


def test_a_chain_that_was_named_is_checked(tmp_path):
    profile = Profile(home=tmp_path, name="node", key=None, rpc="http://127.0.0.1:1", program=None)
    names = {check.name for check in Examination(profile, SeedSources(), "127.0.0.1:0").doctor_checks()}
    assert "rpc" in names and "network" not in names


def test_the_port_of_the_running_node_is_no_warning(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as occupied_socket:
        port = occupied_socket.getsockname()[1]
        node = NodeProcess(tmp_path / "node")
        profile = Profile(home=tmp_path, name="node", key=None, rpc=f"http://127.0.0.1:{port}", program=None)

        def doctor_output():
            checks = Examination(profile, SeedSources(), f"127.0.0.1:{port}").checks()
            return trio.run(next(one for one in checks if one.name == "port").run)[0].text

        assert "cannot be bound" in doctor_output()
        with node.claimed():
            node.enter("ready", {"addresses": [f"/ip4/127.0.0.1/tcp/{port}/p2p/peer"]})
            assert doctor_output() == f"the running node listens on port {port}"
