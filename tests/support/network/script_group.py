"""A group whose founder's registry, homes and keys are real files, without any process or connection."""

from __future__ import annotations

from pathlib import Path

from msgspec.structs import replace

from cyxnode.client.network.admission import stored_members
from cyxnode.client.network.enrolment import home_key
from cyxnode.client.network.joining import join_network
from cyxnode.client.network.member_file import store_list
from cyxnode.client.network.membership import joined_invite
from cyxnode.client.profile import identity
from cyxnode.extensions.scripts.provider.consent import OwnerConsent
from cyxnode.extensions.scripts.provider.grants import ScriptGrants
from cyxnode.node.network.registry import MemberRegistry
from cyxnode.node.network.state import CURRENT_INVITE, NetworkFolder, NetworkState
from cyxnode.p2p.peer_id import peer_id_text
from cyxnode.protocol.members.enrolment import ListChange
from cyxnode.protocol.members.greeting import vouch
from cyxnode.protocol.members.member_list import Home
from cyxnode.protocol.messages.members import Voucher
from cyxnode.protocol.units import NodeId, base58, parse_id
from support.network.invite_world import SAMPLE, write_invite

PROGRAM = parse_id(SAMPLE.program, field="program")


class ScriptGroup:
    """The home "desktop" is the founder's, and has the node. Each change of the list reaches every home's file."""

    def __init__(self, root: Path, *, host: str = "127.0.0.1", min_jurors: int = 0, chain: int = 1) -> None:
        self.root = root
        self.home = root / "desktop"
        self.folder = identity(self.home, "node", None)[1]
        network_folder = NetworkFolder.of(self.home)
        genesis = base58(bytes([chain] * 32))
        state = NetworkState(
            name="lab", host=host, listen=host, rpc_port=1, peer_port=1, min_jurors=min_jurors, genesis=genesis,
            invite_path="lab.invite", token="0123456789abcdef", predates_list=False,
        )  # fmt: skip
        self.registry = MemberRegistry(network_folder, state)
        self.signer = self.registry.roster.signer
        address = f"/ip4/{host}/tcp/1/p2p/{peer_id_text(self.signer)}"
        invite = replace(SAMPLE, genesis=genesis, bootstrap=(address,), min_jurors=min_jurors)
        self.invite_path = write_invite(network_folder.path / CURRENT_INVITE, self.registry.with_invite_token(invite))
        self._homes = list[Path]()
        self.enrol("desktop")

    def enrol(self, name: str) -> tuple[NodeId, Voucher]:
        """Let a home join, and its buyer greet the founder's node. Returns that buyer and its voucher."""
        home = self.root / name
        join_network(home, self.invite_path, verify=False)
        self._homes.append(home)
        self.registry.enrol(home_key(home).node_id, name)
        buyer = identity(home, "requester", None)[0].node_id
        voucher = vouch(home_key(home), buyer, self.signer)
        self.registry.roster.accept_voucher(buyer, voucher)
        self.share_list()
        return buyer, voucher

    def remove(self, name: str) -> None:
        self.registry.apply(ListChange(remove=self.entry(name).key))
        self.share_list()

    def share_list(self) -> None:
        for home in self._homes:
            store_list(home, joined_invite(home), self.registry.signed)

    def entry(self, name: str) -> Home:
        return next(home for home in self.registry.members.homes if home.name == name)

    def grants(self) -> ScriptGrants:
        """Return the grants as a command or a new process reads them."""
        return ScriptGrants.of(self.folder)

    def running_consent(self) -> OwnerConsent:
        """Return the consent of a node that starts now, and receives every later list."""
        roster = stored_members(self.home, PROGRAM)
        self.registry.roster.listeners.append(roster.keep)
        return OwnerConsent(ScriptGrants.of(self.folder, roster), lambda: 3_600)
