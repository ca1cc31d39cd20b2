"""Lets newcomers join the network of `cyxnode chain run` by the address of its bootstrap node."""

from __future__ import annotations

from ...client.network.invite import JURORS_MIN, Invite, sign_invite
from ...client.network.open_settings import serve_settings
from ...client.profile import Profile, program_id
from ...ledger.client.endpoint import secrets_in
from ...ledger.contracts.layout import LOCAL_PROGRAM_ID
from ...ledger.runtime.addresses import LOCAL_MINT, local_keypair
from ...protocol.envelope.identity import KeyPair
from ...protocol.units import base58
from ...scheduler.peers.service import PresenceService


def serve_local_chain_settings(presence: PresenceService, profile: Profile) -> None:
    """Sign and serve settings if the node uses the local chain, whose authority's key is public."""
    if program_id(profile.program) != LOCAL_PROGRAM_ID or secrets_in(profile.rpc):
        return
    authority = KeyPair(local_keypair("faucet").secret())
    invite = Invite(
        name="local chain",
        rpc=profile.rpc,
        genesis=base58(presence.wire.genesis),
        program=base58(LOCAL_PROGRAM_ID),
        mint=base58(LOCAL_MINT),
        bootstrap=presence.wire.transport.addresses(),
        faucet=True,
        min_jurors=JURORS_MIN,
        issued_at_s=presence.wire.clock.unix_ms() // 1000,
        authority=base58(authority.node_id),
        open=True,
    )
    raw = sign_invite(invite, authority)
    serve_settings(presence, lambda: (raw, None))
