"""Homes enrol at the founder's registry and are removed from it, over the in-memory transport."""

import shutil
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from cyxnode.cli.network.homes import membership_lines
from cyxnode.client.network.enrolment import InviteRevoked, enrol, home_key
from cyxnode.client.network.joining import join_network
from cyxnode.client.network.membership import current_rpc
from cyxnode.client.profile import save_key
from cyxnode.ledger.client import routes
from cyxnode.ledger.client.routes import token_of
from cyxnode.ledger.private.access import INVITEE
from cyxnode.node.network.home_names import find_home, unique_name
from cyxnode.node.network.homes import current_providers, membership_status
from cyxnode.node.network.registry import LIST_FILE, MemberRegistry
from cyxnode.node.network.state import CURRENT_INVITE, NetworkFolder, NetworkState
from cyxnode.protocol.envelope import codec
from cyxnode.protocol.errors import LocalError, Refusal
from cyxnode.protocol.members.enrolment import EnrolRequest, ListChange
from cyxnode.protocol.members.greeting import ENROL_PROTOCOL, vouch
from cyxnode.protocol.members.member_list import Home, MemberList
from cyxnode.protocol.units import base58
from support.network.invite_world import SAMPLE, write_invite
from support.network.transport_world import key, memory_world

CLUSTER = "https://cluster.example.org"
STATE = NetworkState(
    name="lab", host="", listen="127.0.0.1", rpc_port=1, peer_port=2, min_jurors=3, invite_path="a.invite",
    token=token_of(SAMPLE.rpc), operator_token="operator", genesis=SAMPLE.genesis, predates_list=False,
)  # fmt: skip


class Network:
    """A founder's registry, and homes in folders beside the founder's."""

    def __init__(self, root, server, client):
        self.root = root
        self.client = client
        self.terms = replace(SAMPLE, bootstrap=server.addresses())
        self.folder = NetworkFolder.of(root / "founder")
        save_key(self.folder.path / "bootstrap" / "key.json", key(0))
        server.serve(ENROL_PROTOCOL, lambda peer, payload: self.registry.answer_enrolment(peer, payload))

    def start(self, **changes):
        self.registry = MemberRegistry(self.folder, replace(STATE, **changes))
        self.terms = replace(self.terms, rpc=changes.get("cluster_rpc", self.terms.rpc))
        write_invite(self.folder.path / CURRENT_INVITE, self.invite)

    @property
    def invite(self):
        return self.registry.with_invite_token(self.terms)

    async def join(self, name, invite=None, **changes):
        """Enrol a home, and return its chain token."""
        path = write_invite(self.root / "sent.invite", invite or self.invite, **changes)
        invite = join_network(self.root / name, path, verify=False).invite
        await enrol(self.root / name, invite, self.client)
        return token_of(current_rpc(self.root / name, invite.rpc))

    def remove(self, name):
        self.registry.apply(ListChange(remove=find_home(self.registry.members, name).key))


@pytest.fixture
async def network(tmp_path, monkeypatch, autojump_clock):
    monkeypatch.setattr(routes, "_moved", {})
    async with memory_world() as world:
        yield Network(tmp_path, await world.start(0), await world.start(1))


async def test_a_removal_revokes_one_token_and_the_invite_also_after_a_restart(network):
    network.start()
    old_invite = network.invite
    assert network.registry.chain_callers()[old_invite.token] == INVITEE
    ann, ben = [await network.join(name) for name in ("ann", "ben")]
    network.remove("ben")
    network.start()
    assert {ann, ben, old_invite.token, STATE.token} & network.registry.chain_callers().keys() == {ann}
    assert await network.join("ann", old_invite) == ann
    with pytest.raises(InviteRevoked):
        await network.join("ben", old_invite)
    assert await network.join("ben") in network.registry.chain_callers()


@pytest.mark.parametrize("chain", [{}, {"cluster_rpc": CLUSTER}])
async def test_an_upgraded_network_enrols_with_its_old_invite_until_a_removal(network, chain):
    network.start(predates_list=True, **chain)
    assert STATE.token not in network.registry.chain_callers()
    await network.join("ann", network.terms)
    with pytest.raises(InviteRevoked):
        await network.join("stranger", network.terms, key=key(9), rpc=CLUSTER)
    network.start(**chain)
    await network.join("late", network.terms)
    network.remove("ann")
    with pytest.raises(InviteRevoked):
        await network.join("later", network.terms)
    await network.join("later")
    assert network.registry.roster.names() == ("founder", "late", "later")


async def test_a_restored_founder_learns_tokens_and_removals_from_a_member(network, tmp_path):
    network.start()
    old_invite = network.invite
    await network.join("ann")
    backup = shutil.copy(network.folder.path / LIST_FILE, tmp_path)
    network.remove("ann")
    new_invite = network.invite
    await network.join("ben")
    callers = network.registry.chain_callers()
    shutil.copy(backup, network.folder.path)
    network.start()
    assert network.invite == old_invite
    await network.join("ben", new_invite)
    network.start()
    assert network.registry.chain_callers() == callers


async def test_a_damaged_list_does_not_revive_an_invite(network):
    network.start(predates_list=True)
    (network.folder.path / LIST_FILE).write_bytes(b"damaged")
    network.start()
    assert (network.folder.path / f"{LIST_FILE}.damaged").read_bytes() == b"damaged"
    with pytest.raises(InviteRevoked):
        await network.join("ann", network.terms)


async def test_only_a_home_gets_its_token_and_only_the_founder_changes_the_list(network, tmp_path):
    network.start()
    await network.join("ann")
    ann = home_key(tmp_path / "ann")
    request = EnrolRequest(voucher=vouch(ann, key(1).node_id, key(0).node_id), name="ann", credential=b"")
    with pytest.raises(Refusal, match="not signed by its home"):
        await network.registry.answer_enrolment(key(2).node_id, codec.encode(request))
    with pytest.raises(Refusal, match="only the founder"):
        await network.registry.answer_change(ann.node_id, codec.encode(ListChange()))


async def test_a_full_network_says_so(network, monkeypatch):
    monkeypatch.setattr("cyxnode.node.network.registry.HOMES_MAX", 1)
    network.start()
    with pytest.raises(Refusal, match="maximum of 1 members"):
        await network.join("ann")


async def test_a_homes_token_keeps_the_path_of_a_proxy(network, tmp_path):
    network.terms = replace(network.terms, rpc=f"https://proxy.example.org/cyx/invite/{STATE.token}")
    network.start()
    token = await network.join("ann")
    assert current_rpc(tmp_path / "ann", network.invite.rpc) == f"https://proxy.example.org/cyx/invite/{token}"


async def test_status_names_unenrolled_providers_and_hides_removed_ones(network, tmp_path):
    network.start(predates_list=True)
    await network.join("ann")
    voucher = vouch(home_key(tmp_path / "ann"), key(2).node_id, key(0).node_id)
    network.registry.roster.accept_voucher(key(2).node_id, voucher)
    await network.join("ben")
    providers = [SimpleNamespace(node=base58(key(n).node_id), short_id=f"id{n}", name="pc") for n in (2, 3)]
    lines = list(membership_lines(membership_status(tmp_path / "ben", providers), providers))
    assert lines[3].split()[1] == "ann"
    assert lines[3].endswith("id2")
    assert "Not enrolled: id3 pc" in lines
    network.remove(providers[0].node[:8])
    await network.join("ben")
    assert current_providers(membership_status(tmp_path / "ben", providers), providers) == (providers[1],)


@pytest.mark.parametrize(
    ("preferred", "name"),
    [("ANN", "ANN-2"), (" ann\x1b ", "ann-2"), ("ben", "ben-2"), ("--", "member"), ("x" * 64, "x" * 62 + "-2")],
)
def test_a_name_differs_from_those_of_present_and_removed_homes(preferred, name):
    homes = [Home(name=text, key=key(number).node_id) for number, text in enumerate(("ben", "ann", "x" * 64))]
    members = MemberList(closed=True, homes=tuple(homes)).without_home(homes[0])
    assert unique_name(members, key(9).node_id, preferred) == name


def test_a_providers_display_name_counts_only_if_no_home_has_or_had_that_name():
    ann = Home(name="ann", key=key(1).node_id)
    ben = Home(name="ben", key=key(2).node_id, keys=(key(3).node_id, key(4).node_id))
    members = MemberList(closed=True, homes=(ann, ben))
    display_names = list(zip(ben.keys, ("attic PC", "ann"), strict=True))
    assert find_home(members, "attic PC", display_names) == ben
    assert find_home(members, "ann", display_names) == ann
    with pytest.raises(LocalError, match="already been removed"):
        find_home(members.without_home(ann), "ann", display_names)


def test_a_name_that_imitates_an_id_removes_nobody_by_mistake():
    ann = Home(name="ann", key=key(1).node_id)
    imitator = Home(name=base58(ann.key)[:8], key=key(2).node_id)
    members = MemberList(closed=True, homes=(ann, imitator))
    with pytest.raises(LocalError, match="matches 2 members"):
        find_home(members, imitator.name)
    assert find_home(members, base58(imitator.key)) == imitator
    with pytest.raises(LocalError, match=r"no member is called 'an'.*'ann'"):
        find_home(members, "an")
