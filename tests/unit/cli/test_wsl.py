"""The commands under WSL2, whose kernel name, interfaces and `wslinfo` are imitated."""

import pytest

from cyxnode.cli.network.options import NetworkOptions, next_state
from cyxnode.cli.provider.startup import Startup
from cyxnode.common import wsl
from cyxnode.executor.device.sensors import Sensors
from cyxnode.executor.device.usage import ForeignUsage
from cyxnode.node.checks.wsl import check_wsl
from cyxnode.node.network.addresses import advertised_addresses, limited_reach, reach_warnings
from cyxnode.node.network.interfaces import Interface, usable_addresses
from cyxnode.node.owner.config import OwnerConfig
from cyxnode.node.owner.rules import rules_for
from support.harness.command_line import refused

INTERFACES = [Interface("lo", ("127.0.0.1", "10.255.255.254")), Interface("eth0", ("172.28.54.51",), True)]


@pytest.fixture(autouse=True)
def wslinfo(tmp_path, monkeypatch):
    monkeypatch.setattr(wsl, "KERNEL_RELEASE", tmp_path / "osrelease")
    wsl.KERNEL_RELEASE.write_text("6.6.87.2-microsoft-standard-WSL2\n")
    program = tmp_path / "wslinfo"
    program.write_text("#!/bin/sh\necho nat\n")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    wsl.networking_mode.cache_clear()
    yield program
    wsl.networking_mode.cache_clear()


def founder_warning(home, interfaces):
    state = next_state(NetworkOptions(home=home, as_json=False, until_stdin_closes=False), None)
    addresses = advertised_addresses(state, usable_addresses(interfaces), None)
    (text,) = reach_warnings(state, addresses) or [limited_reach(state, addresses)]
    return text


def test_the_nat_address_is_not_offered_as_lan(home):
    assert usable_addresses(INTERFACES) == {"172.28.54.51": "this PC only"}
    assert "networkingMode=mirrored" in founder_warning(home, INTERFACES)
    assert "networkingMode=mirrored" in check_wsl(4002)[-1].fix
    with_vpn = [*INTERFACES, Interface("tailscale0", ("100.70.0.9",))]
    assert founder_warning(home, with_vpn).startswith("Only machines on the same VPN can join")


def test_mirrored_mode_has_a_lan_address_behind_a_firewall(wslinfo):
    wslinfo.write_text("#!/bin/sh\necho mirrored\n")
    assert usable_addresses(INTERFACES) == {"172.28.54.51": "LAN"}
    assert check_wsl(4002)[-1].fix.endswith("-LocalPorts 4002")


def test_wsl_1_is_not_wsl2():
    wsl.KERNEL_RELEASE.write_text("4.4.0-19041-Microsoft\n")
    assert not wsl.is_wsl2()


@pytest.mark.parametrize("name", ["up", "run"])
def test_when_idle_is_refused(command, name):
    refused(command(name, "--when-idle", "5"), "when-idle", "cannot see Windows programs")


@pytest.mark.parametrize("arguments", [(), ("--when-idle", "5")])
def test_a_saved_when_idle_does_not_stop_the_node(command, home, monkeypatch, arguments):
    (home / "node").mkdir()
    monkeypatch.setattr(Startup, "run", lambda startup: startup.saved.save())
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(wsl, "KERNEL_RELEASE", home / "missing")
        command("up", "--when-idle", "5")
    assert command("up", *arguments) == (0, "", "")


@pytest.mark.parametrize("minutes", [0, 5, None])
def test_a_node_with_a_saved_when_idle_stays_paused_for_its_owner(tmp_path, monkeypatch, minutes):
    monkeypatch.setattr(ForeignUsage, "look", lambda _: (0.0, 0.0))  # Linux sees nothing of a game.
    rules = rules_for(OwnerConfig(when_idle=minutes, allow_battery=True), tmp_path, [], Sensors())
    stops = [[stop for rule in rules for stop in rule.check(now_s)] for now_s in (0, 3_600, 7_200)][-1]
    assert [(stop.needs_owner, "WSL2" in stop.why) for stop in stops] == [(True, True)] * (minutes is not None)
