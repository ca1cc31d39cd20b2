"""Verifies an invite against the chain that it names, and identifies the program that holds the network's money."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ...protocol.errors import ChainUnreachable, LocalError, NetworkReplaced, RpcRefused
from ...protocol.units import base58
from .enrolment import InviteRevoked
from .invite import Invite

if TYPE_CHECKING:
    from ...ledger.client.rpc import Rpc
    from ...ledger.deployment.loader import ProgramData
    from ...ledger.deployment.program_code import ProgramCode
    from ...protocol.contract.accounts import Config

_HTTP_UNAUTHORIZED = 401


async def verify_on_chain(invite: Invite) -> ProgramCode:
    """Connect to the invite's chain, verify the invite against it, and identify the program's code.

    Raises LocalError if the two disagree, and NetworkUnreachable if the chain does not answer.
    """
    from ...ledger.client.http import open_http_rpc

    try:
        async with open_http_rpc(invite.rpc) as rpc:
            return await check_against_chain(rpc, invite)
    except ChainUnreachable as error:
        if isinstance(error, RpcRefused) and error.code == _HTTP_UNAUTHORIZED:
            raise InviteRevoked(invite) from None
        raise NetworkUnreachable(invite, error) from None


class NetworkUnreachable(LocalError):
    """The chain or the bootstrap node that an invite names does not answer.

    `is_outage` says that waiting can help, which it cannot if the server refuses or belongs to another network.
    """

    exit_code = ChainUnreachable.exit_code

    def __init__(self, invite: Invite, cause: Exception | str) -> None:
        self.invite = invite
        self.is_outage = not isinstance(cause, NetworkReplaced | RpcRefused)
        fix = "check your connection, and ask the operator whether the network is running and its ports are open"
        if isinstance(cause, NetworkReplaced):
            cause = cause.message
            fix = "ask the network's operator for a new invite"
        super().__init__(f'cannot reach the network "{invite.name}": {cause}', field="invite", fix=fix)


def authority_of(deployment: ProgramData, config: Config) -> bytes:
    """Return the key that may sign invites: the program's upgrade authority, or the treasury if there is none."""
    return deployment.authority or config.treasury


async def check_against_chain(rpc: Rpc, invite: Invite) -> ProgramCode:
    """Check the invite's genesis hash, program, mint and authority, and identify the program's code."""
    from solders.pubkey import Pubkey

    from ...ledger.deployment.deploy import program_data
    from ...ledger.deployment.founding import read_config
    from ...ledger.deployment.program_code import identify_code

    def mismatch(text: str) -> LocalError:
        if invite.open:
            text = f'the settings of "{invite.name}" are forged or outdated: {text}'
        return LocalError(text, field="invite", fix="do not use it; ask the network's operator for a new invite")

    if (genesis := base58(await rpc.genesis_hash())) != invite.genesis:
        raise mismatch(f"its RPC URL serves the chain {genesis}, not {invite.genesis}")
    program = Pubkey.from_string(invite.program)
    deployment = await program_data(rpc, program)
    config = await read_config(rpc, program)
    if deployment is None or config is None:
        raise mismatch(f"the chain has no initialised program {invite.program}")
    if (authority := base58(authority_of(deployment, config))) != invite.authority:
        raise mismatch(f"it is signed by {invite.authority}, but the network's authority is {authority}")
    if (base58(config.mint), base58(config.genesis)) != (invite.mint, invite.genesis):
        raise mismatch("the program is configured for another mint or chain")
    return identify_code(deployment)
