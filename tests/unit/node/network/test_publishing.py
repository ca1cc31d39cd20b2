"""A network advertises its machine's addresses, and members follow them; on fake interfaces and in virtual time."""

import tomllib
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
import trio
from msgspec.structs import replace

from cyxnode.client.network.address_record import open_record, sign_record
from cyxnode.client.network.following import AddressFollower, RecordExchange
from cyxnode.client.network.joining import join_network
from cyxnode.client.network.membership import current_rpc, forget_membership
from cyxnode.client.profile import save_key
from cyxnode.client.world import SystemClock, SystemRandomness
from cyxnode.ledger.client import routes
from cyxnode.ledger.client.routes import current_url, routes_of
from cyxnode.ledger.identity_journal import open_node_journal
from cyxnode.ledger.private.tls import load_certificate
from cyxnode.node.network.addresses import limited_reach, reach_warnings, with_host_noted
from cyxnode.node.network.interfaces import Interface, usable_addresses
from cyxnode.node.network.publishing import RECORD_FILE, AddressPublisher, has_only_moved
from cyxnode.node.network.service import NetworkService
from cyxnode.node.network.state import CURRENT_INVITE, NetworkFolder, NetworkState
from cyxnode.protocol.errors import RemoteError
from cyxnode.protocol.units import parse_id
from cyxnode.scheduler.peers.known import KnownPeers
from cyxnode.scheduler.peers.service import PresenceService
from cyxnode.scheduler.wire.wire import Wire
from support.network.invite_world import AUTHORITY, SAMPLE
from support.network.transport_world import key, memory_world

LAN = Interface("eth0", ("192.168.1.2", "fe80::1", "fd00::2"), has_default_route=True)
TAILSCALE = Interface("tailscale0", ("100.101.102.103", "fd7a:115c:a1e0::1"))
PROGRAM = parse_id(SAMPLE.program, field="program")


class Founder:
    """A network's folder, on a machine whose interfaces the test sets."""

    def __init__(self, home):
        self.home = home
        self.folder = NetworkFolder.of(home)
        self.interfaces = [LAN]
        save_key(self.folder.path / "authority.json", AUTHORITY)
        self.state = NetworkState(
            name="lab", host="", listen="0.0.0.0", rpc_port=8899, peer_port=4001, min_jurors=3, invite_path="a.invite",
            token="0123456789abcdef", genesis=SAMPLE.genesis, certificate=load_certificate(self.folder.path)[1],
        )  # fmt: skip

    def start(self, **changes):
        self.state = replace(self.state, **changes)
        terms = replace(SAMPLE, rpc=self.state.members_rpc)
        publisher = AddressPublisher(self.folder, self.state, terms, "authority", key(0), lambda: self.interfaces)
        publisher.publish()
        return publisher

    def invite(self, home):
        """Returns the RPC URL that the home gets."""
        join_network(home, self.folder.path / CURRENT_INVITE, verify=False)
        return settings(home)["rpc"]


@pytest.fixture
def founder(tmp_path, monkeypatch):
    monkeypatch.setattr(routes, "_moved", {})
    return Founder(tmp_path / "founder")


def settings(home):
    return tomllib.loads((home / "network.toml").read_text())


def origins(rpc):
    return [url.partition("/invite/")[0] for url in routes_of(rpc).urls]


def test_vpn_and_global_ipv6_addresses_are_offered_and_containers_are_not():
    others = [Interface("docker0", ("172.17.0.1",)), Interface("home", ("10.8.0.1",), is_wireguard=True)]
    found = usable_addresses([Interface("lo", ("127.0.0.1",)), LAN, TAILSCALE, Interface("e", ("2a01::5",)), *others])
    assert list(found.items()) == [
        *(("10.8.0.1", "VPN"), ("100.101.102.103", "VPN"), ("192.168.1.2", "LAN")),
        *(("2a01::5", "internet"), ("fd7a:115c:a1e0::1", "VPN")),
    ]
    assert usable_addresses([Interface("wwan0", ("100.70.0.9",), has_default_route=True)]) == {"100.70.0.9": "LAN"}


def test_members_get_every_address_and_the_own_home_gets_loopback(founder, tmp_path):
    founder.interfaces = [LAN, TAILSCALE]
    publisher = founder.start(host="lab.example.org")
    publisher.set_router_address("11.0.0.1")
    publisher.publish()
    hosts = ["lab.example.org:8899", "11.0.0.1:8899", "100.101.102.103:8899", "192.168.1.2:8899"]
    assert origins(founder.invite(tmp_path / "a")) == [f"https://{one}" for one in (*hosts, "[fd7a:115c:a1e0::1]:8899")]
    assert origins(founder.invite(founder.home)) == ["https://127.0.0.1:8899"]
    own, *others = settings(founder.home)["bootstrap"]
    assert own.startswith("/ip4/127.0.0.1/") and others == settings(tmp_path / "a")["bootstrap"]


def test_a_proxy_stays_the_only_url_of_members(founder, tmp_path):
    founder.start(invite_rpc="https://proxy.example.org/cyx/")
    assert founder.invite(tmp_path / "a") == "https://proxy.example.org/cyx/invite/0123456789abcdef"
    assert origins(founder.invite(founder.home)) == ["https://127.0.0.1:8899"]


def test_the_sequence_grows_only_with_a_change(founder):
    first = founder.start().invite
    assert founder.start().invite == first
    founder.interfaces = []
    assert founder.start().invite == first, "an offline machine keeps its last addresses"
    founder.interfaces = [TAILSCALE]
    moved = founder.start().invite
    assert (first.sequence, moved.sequence, has_only_moved(first, moved)) == (0, 1, True)
    assert not has_only_moved(moved, founder.start(token="fedcba9876543210").invite)
    (founder.folder.path / RECORD_FILE).unlink()
    (founder.folder.path / "authority.json").unlink()
    founder.interfaces = [LAN]
    publisher = founder.start()
    assert (publisher.invite.sequence, publisher.exchange.record.sequence) == (1, 2)


@pytest.mark.parametrize(
    ("host", "own", "message"),
    [
        ("192.168.1.9", "192.168.1.2", "192.168.1.9 is not an address of this machine"),
        ("11.0.0.1", "11.0.0.11", "11.0.0.1 is not an address of this machine"),
        ("11.0.0.1", "192.168.1.2", ""),
        ("", "192.168.1.2", ""),
    ],
)
def test_a_lost_or_private_address_is_named(founder, host, own, message):
    founder.interfaces = [Interface("eth0", (own,))]
    addresses = founder.start(host=host).addresses
    assert [one[: len(message)] for one in reach_warnings(founder.state, addresses)] == [message] * bool(message)
    assert limited_reach(founder.state, addresses).startswith("Only machines in the same LAN") == (not host)


@pytest.mark.parametrize(
    ("host", "before", "after", "advertised"),
    [
        ("192.168.1.2", "192.168.1.2", "192.168.1.7", ["192.168.1.7"]),
        ("11.0.0.1", "11.0.0.1", "11.0.0.11", ["11.0.0.11", "11.0.0.1"]),
        ("11.0.0.1", "192.168.1.2", "192.168.1.7", ["11.0.0.1", "192.168.1.7"]),
        ("10.0.0.5", "192.168.1.2", "192.168.1.7", ["10.0.0.5", "192.168.1.7"]),  # an outer router of the LAN
        ("lab.example.org", "192.168.1.2", "192.168.1.7", ["lab.example.org", "192.168.1.7"]),
    ],
)
def test_a_given_host_gives_way_only_if_the_machine_has_lost_it(founder, host, before, after, advertised):
    """Release 0.3.0 stored the address that it detected as --host, and its plain HTTP uses only the first address."""
    for own in (before, after):
        founder.interfaces = [Interface("eth0", (own,))]
        founder.state = with_host_noted(replace(founder.state, host=host), usable_addresses(founder.interfaces))
        publisher = founder.start(certificate="")
    assert [one.host for one in publisher.addresses] == advertised
    assert origins(publisher.invite.rpc) == [f"http://{advertised[0]}:8899"]


async def test_old_forged_and_oversized_records_change_nothing(founder):
    old = founder.start().exchange.record
    founder.interfaces = [TAILSCALE]
    new = founder.start().exchange.record
    later = replace(new.addresses, sequence=9)
    exchange = RecordExchange(SAMPLE.genesis, key(0).node_id, old)
    forged = [sign_record(later, SAMPLE.genesis, key(1)), sign_record(later, SAMPLE.mint, key(0))]
    huge = sign_record(replace(later, rpc="https://a:1/" + "a" * 9_000), SAMPLE.genesis, key(0))
    for raw in (new.raw, old.raw, b"", huge.raw, *(one.raw for one in forged)):
        assert await exchange.answer(key(1).node_id, raw) == new.raw
    with pytest.raises(RemoteError, match="names another node"):
        other = sign_record(replace(later, bootstrap=SAMPLE.bootstrap), SAMPLE.genesis, key(0))
        open_record(other.raw, SAMPLE.genesis, key(0).node_id)


def test_the_holder_of_a_plain_invite_is_moved_to_tls(founder, tmp_path):
    certificate = founder.state.certificate
    home = tmp_path / "a"
    assert founder.start(certificate="").invite.rpc.startswith("http://")
    follower = AddressFollower.of(home, rpc := founder.invite(home), PROGRAM)
    follower.exchange.keep((publisher := founder.start(certificate=certificate)).exchange.record)
    follower.refresh()
    assert rpc.startswith("http://") and routes_of(current_url(rpc)).certificate == certificate
    assert settings(home)["rpc"] == current_rpc(home, rpc) == publisher.invite.rpc


def test_a_follower_takes_up_a_new_invite_and_respects_the_users_choices(founder, tmp_path):
    founder.start()
    rpc = founder.invite(home := tmp_path / "a")
    tunnel = "http://127.0.0.1:1/invite/0123456789abcdef"
    followers = [AddressFollower.of(home, url, PROGRAM) for url in (rpc, tunnel)]
    founder.start(token="fedcba9876543210")
    renewed = founder.invite(home)
    for follower in followers:
        follower.refresh()
    assert (current_url(rpc), current_url(tunnel)) == (renewed, tunnel) and renewed != rpc
    forget_membership(home)
    followers[0].refresh()
    assert list(home.iterdir()) == []


def test_a_follower_does_not_restore_the_settings_of_a_home_that_leaves_while_it_refreshes(
    founder, tmp_path, monkeypatch
):
    founder.start()
    follower = AddressFollower.of(home := tmp_path / "a", founder.invite(home), PROGRAM)
    monkeypatch.setattr(follower.exchange, "keep", lambda _: forget_membership(home))
    follower.refresh()
    assert list(home.iterdir()) == []


def test_a_home_that_leaves_removes_the_settings_that_a_follower_writes_meanwhile(founder, tmp_path, monkeypatch):
    founder.start()
    follower = AddressFollower.of(home := tmp_path / "a", founder.invite(home), PROGRAM)
    unlink = Path.unlink

    def unlink_and_refresh(path, **options):
        unlink(path, **options)
        follower.refresh()

    monkeypatch.setattr(Path, "unlink", unlink_and_refresh)
    forget_membership(home)
    assert list(home.iterdir()) == []


async def test_a_move_reaches_a_member_whom_the_founder_knew_and_spreads(founder, tmp_path, autojump_clock):
    publisher = founder.start()
    journal = open_node_journal(tmp_path / "journal")
    async with memory_world() as world, AsyncExitStack() as stack, trio.open_nursery() as nursery:
        stack.callback(journal.close)
        transports = [await world.start(number) for number in range(3)]
        presences = []
        for number, transport in enumerate(transports):
            wire = Wire(transport, key(number), bytes(32), SystemClock())
            presences.append(PresenceService(wire, SystemRandomness(), publisher.invite.bootstrap, None))
        KnownPeers(journal, SystemClock()).record_response(key(1).node_id, transports[1].addresses(), bytes(32))
        await transports[2].connect(transports[1].addresses()[0])
        rpcs = {number: founder.invite(tmp_path / str(number)) for number in (1, 2)}
        followers = {number: AddressFollower.of(tmp_path / str(number), rpcs[number], PROGRAM) for number in rpcs}
        for number, follower in followers.items():
            nursery.start_soon(follower.run, presences[number])
        nursery.start_soon(publisher.run, presences[0], journal)
        await trio.sleep(60)
        await transports[0].disconnect(key(1).node_id)
        founder.interfaces = [Interface("eth0", ("11.0.0.11",))]
        await trio.sleep(15)
        for number in rpcs:
            stored = settings(tmp_path / str(number))
            assert origins(stored["rpc"]) == origins(current_url(rpcs[number])) == ["https://11.0.0.11:8899"]
            assert presences[number].bootstrap == tuple(stored["bootstrap"]) == publisher.invite.bootstrap
        assert key(0).node_id not in transports[2].connected()

        late = AddressFollower(tmp_path / "late", followers[1]._invite, rpcs[1])
        transport = await world.start(3)
        assert not await late.recover(transport, [])
        transport.learn(key(2).node_id, transports[2].addresses())
        assert await late.recover(transport, [key(2).node_id])
        nursery.cancel_scope.cancel()


def test_the_service_restarts_the_network_of_its_home(tmp_path):
    service = NetworkService(tmp_path / "{a} b", ("127.0.0.1", 9464))
    assert f'"network" "run" "--home" "{service.home}" "--metrics" "127.0.0.1:9464"\nRestart=' in service.text({})
    assert service.unit != NetworkService(tmp_path).unit
