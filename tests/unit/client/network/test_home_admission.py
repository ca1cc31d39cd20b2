"""A joined home's processes against the founder's real registry, over the in-memory transport."""

from types import SimpleNamespace

import pytest
import trio
from msgspec.structs import replace
from structlog.testing import capture_logs

from cyxnode.client.network.admission import NotAMember, follow_stored_list, gate_of
from cyxnode.client.network.enrolment import home_key
from cyxnode.client.network.joining import join_network
from cyxnode.client.profile import save_key
from cyxnode.ledger.client import routes
from cyxnode.node.network.registry import MemberRegistry
from cyxnode.node.network.state import CURRENT_INVITE, NetworkFolder, NetworkState
from cyxnode.p2p.members.gate import MemberGate
from cyxnode.protocol.limits.members import ROUND_S
from cyxnode.protocol.members.enrolment import ListChange
from cyxnode.protocol.members.greeting import ENROL_PROTOCOL, is_valid_voucher
from cyxnode.protocol.units import parse_id
from cyxnode.simulation.world.clock import VirtualClock
from support.network.invite_world import SAMPLE, write_invite
from support.network.transport_world import key, memory_world

PROGRAM = parse_id(SAMPLE.program, field="program")
NODE = key(1).node_id


@pytest.fixture
async def network(request, tmp_path, monkeypatch):
    """A network from before member lists, and a home that joined it then. The parameter is a cluster's URL."""
    monkeypatch.setattr(routes, "_moved", {})
    cluster_rpc = getattr(request, "param", "")
    folder = NetworkFolder.of(tmp_path / "founder")
    save_key(folder.path / "bootstrap" / "key.json", key(0))
    state = NetworkState(
        name="lab", host="", listen="127.0.0.1", rpc_port=1, peer_port=2, min_jurors=3, invite_path="lab.invite",
        token=routes.token_of(SAMPLE.rpc), genesis=SAMPLE.genesis, predates_list=True, cluster_rpc=cluster_rpc,
    )  # fmt: skip
    registry = MemberRegistry(folder, state)
    async with memory_world() as world:
        founder = await world.start(0, gate=MemberGate(registry.roster, VirtualClock()))
        founder.serve(ENROL_PROTOCOL, registry.answer_enrolment)
        invite = replace(SAMPLE, bootstrap=founder.addresses(), rpc=cluster_rpc or SAMPLE.rpc)
        join_network(tmp_path / "ada", write_invite(folder.path / CURRENT_INVITE, invite), verify=False)
        yield SimpleNamespace(world=world, registry=registry, home=tmp_path / "ada")


def open_transport(network, **options):
    return network.world.make(key(1), 0, gate=gate_of(network.home, NODE, PROGRAM, **options)).run()


async def be_removed(network, **options):
    async with open_transport(network, **options):
        network.registry.apply(ListChange(remove=home_key(network.home).node_id))
        await trio.sleep(3 * ROUND_S)


async def test_an_upgraded_home_enrols_by_itself_and_its_other_processes_follow(network, nursery, autojump_clock):
    guest_roster = gate_of(network.home, NODE, PROGRAM).roster
    nursery.start_soon(follow_stored_list, network.home, guest_roster)
    assert not guest_roster.admits(NODE)
    async with open_transport(network):
        assert network.registry.members.homes[-1].keys == (NODE,)
        await trio.sleep(2)
    assert guest_roster.home_of(NODE) == "ada"


async def test_the_members_port_has_the_voucher_of_its_process_before_any_greeting(network):
    voucher = gate_of(network.home, NODE, PROGRAM, is_buyer=True).roster.own_voucher
    assert voucher.home == home_key(network.home).node_id
    assert is_valid_voucher(voucher, NODE, network.registry.roster.signer)


async def test_a_latecomer_with_a_revoked_invite_is_told_at_startup(network, autojump_clock):
    network.registry.apply(ListChange())
    with pytest.RaisesGroup(pytest.RaisesExc(NotAMember, match="not a member.*network join"), flatten_subgroups=True):
        async with open_transport(network):
            pytest.fail("the transport has started")


async def test_a_running_process_stops_when_its_home_is_removed(network, autojump_clock):
    with pytest.RaisesGroup(pytest.RaisesExc(NotAMember, match="was removed"), flatten_subgroups=True):
        await be_removed(network, is_buyer=True)


@pytest.mark.parametrize("network", ["https://cluster.example.org"], indirect=True)
async def test_a_removed_buyer_on_a_cluster_is_warned_once_and_keeps_running(network, autojump_clock):
    with capture_logs() as records:
        await be_removed(network, is_buyer=True)
    assert sum("was removed" in record.get("cause", "") for record in records) == 1


async def test_the_list_does_not_apply_to_another_program(network, autojump_clock):
    assert gate_of(network.home, NODE, b"x" * 32) is None
