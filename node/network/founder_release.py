"""Explains to a joining home why its network did not enrol it, which is usually an older release at the founder."""

from __future__ import annotations

from ...client.network.address_record import signer_of
from ...client.network.invite import Invite
from ...p2p.transport import Libp2pTransport
from ...protocol.envelope.envelope import open_any, seal
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import CyxError
from ...protocol.limits.members import GREETING_TIMEOUT_S
from ...protocol.messages.presence import PeersRequest
from ...protocol.units import parse_id
from ...scheduler.peers.versions import mismatch_text, upgrade_advice, version_behind
from ...scheduler.wire.wire import PEERS


async def unenrolled_warning(invite: Invite) -> str:
    """Ask the founder's node for its protocol version, and return the warning for the user."""
    key = KeyPair.generate()
    genesis = parse_id(invite.genesis, field="genesis")
    founder = signer_of(invite)
    async with Libp2pTransport(key).run() as transport:
        transport.learn(founder, invite.bootstrap)
        request = seal(key, genesis, PeersRequest(capability=b""))
        try:
            open_any(await transport.request(founder, PEERS, request, timeout_s=GREETING_TIMEOUT_S), genesis)
        except CyxError as error:
            if version := await version_behind(error, transport, key, genesis, founder):
                return f"{mismatch_text('the bootstrap node', version)} (fix: {upgrade_advice(version)})"
            return "the bootstrap node does not answer, so this home will enrol when it next connects"
    return (
        "the bootstrap node did not enrol this home. It probably runs cyxnode 0.4.0, which lets anybody connect "
        "(fix: its operator has to update cyxnode; this home then enrols by itself)"
    )
