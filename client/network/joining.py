"""Joining a network: verify an invite against the chain that it names, enrol, and record both in the home."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

import trio

from ...protocol.errors import ChainUnreachable, LocalError, RemoteError, RpcRefused, TransientError
from ...protocol.units import base58, parse_id
from .enrolment import Enrolment, InviteRevoked, enrolled_name, invite_token, request_enrolment, save_enrolment
from .invite import Invite, parse_invite, read_invite_bytes
from .membership import JOINED_INVITE_FILE, chain_token, current_view, joined_invite, save_membership, with_chain_token

if TYPE_CHECKING:
    from ...ledger.client.rpc import Rpc
    from ...ledger.deployment.loader import ProgramData
    from ...protocol.contract.accounts import Config

_HTTP_UNAUTHORIZED = 401
T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class JoinResult:
    """The invite now in force, and whether the home was new to its network. `replaced` is an older invite to the
    same network that was in force until now. `home_name` is the home's name in the member list, if it is listed."""

    invite: Invite
    is_new: bool
    replaced: Invite | None = None
    home_name: str | None = None

    @property
    def summary(self) -> str:
        """One line for the user."""
        verb = "joined" if self.is_new else "member of"
        name = f'; this home is "{self.home_name}"' if self.home_name else ""
        return f'{verb} the network "{self.invite.name}", fingerprint {self.invite.fingerprint}{name}'


def join_network(
    home: Path, path: Path, *, switch: bool = False, verify: bool = True, display_name: str = "", confirm: bool = False
) -> JoinResult:
    """Make the invite's network the default of `home`. Blocks, and may be called inside or outside an event loop.

    Joining again needs no connection, and of two invites to one network the newer stays in force. A home that belongs
    to another network raises LocalError unless `switch` is set. Only the invite's own signer may leave out `verify`.
    With `confirm`, a home that has enrolled asks again, and raises LocalError if it learns that it was removed.
    """
    raw = read_invite_bytes(path)
    invite = parse_invite(raw, str(path))
    current = joined_invite(home)
    is_new = current is None or current.fingerprint != invite.fingerprint
    if current is not None and not is_new and (invite == current or invite.issued_at_s < current.issued_at_s):
        save_membership(home, current, read_invite_bytes(home / JOINED_INVITE_FILE))
        if verify and invite_token(current) and (confirm or not chain_token(home, current)):
            with suppress(RemoteError, TransientError):  # The founder may be offline, or run release 0.4.0.
                save_enrolment(home, current, _run(partial(request_enrolment, home, current, display_name)))
        return JoinResult(current, is_new=False, home_name=enrolled_name(home, current))
    if is_new and not switch:
        _refuse_other_network(home, path, invite, current)
    enrolment = _run(partial(_enrol_and_verify, home, invite, display_name)) if verify else None
    save_membership(home, invite, raw)
    if enrolment is not None:
        save_enrolment(home, invite, enrolment)
    return JoinResult(invite, is_new, None if is_new else current, enrolled_name(home, invite))


def _run(function: Callable[[], Awaitable[T]]) -> T:
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(trio.run, function).result()


async def _enrol_and_verify(home: Path, invite: Invite, display_name: str) -> Enrolment | None:
    """Enrol, and verify the invite with the home's token. Only an open network can be joined without enrolling."""
    enrolment = None
    try:
        if invite_token(invite):
            enrolment = await request_enrolment(home, invite, display_name)
    except TransientError as error:
        if invite.token:
            raise NetworkUnreachable(invite, f"its bootstrap node does not answer: {error}") from None
    except RemoteError as error:
        if invite.token:
            text = f'the network "{invite.name}" did not enrol this home: {error}'
            raise LocalError(text, field="invite", fix="tell its operator") from None
    token = invite_token(invite) if enrolment is None else enrolment.token
    await verify_on_chain(with_chain_token(current_view(home, invite), token))
    return enrolment


async def verify_on_chain(invite: Invite) -> Config:
    """Connect to the invite's chain, verify the invite against it, and return the program's configuration.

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
    """The chain or the bootstrap node that an invite names does not answer."""

    exit_code = ChainUnreachable.exit_code

    def __init__(self, invite: Invite, cause: Exception | str) -> None:
        fix = "check your connection, and ask the operator whether the network is running and its ports are open"
        super().__init__(f'cannot reach the network "{invite.name}": {cause}', field="invite", fix=fix)


def authority_of(deployment: ProgramData, config: Config) -> bytes:
    """Return the key that may sign invites: the program's upgrade authority, or the treasury if there is none."""
    return deployment.authority or config.treasury


async def check_against_chain(rpc: Rpc, invite: Invite) -> Config:
    """Check the invite's genesis hash, program, mint and authority, and return the program's configuration."""
    from solders.pubkey import Pubkey

    from ...ledger.deployment.deploy import program_data
    from ...ledger.deployment.founding import read_config

    def mismatch(text: str) -> LocalError:
        return LocalError(text, field="invite", fix="do not use this file; ask the network's operator for a new one")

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
    return config


def _refuse_other_network(home: Path, path: Path, invite: Invite, current: Invite | None) -> None:
    if current is not None:
        text = f'{home} belongs to the network "{current.name}" ({current.fingerprint})'
    elif names := _identities_of_other_networks(home, invite):
        text = f"{home} holds the history of another network (in {', '.join(names)})"
    else:
        return
    fix = (
        f"use a separate --home for each network; or run `cyxnode network join --switch {path}`, "
        "and stakes and unfinished jobs stay on the old network"
    )
    raise LocalError(f'{text}, but this invite is for "{invite.name}" ({invite.fingerprint})', field="invite", fix=fix)


def _identities_of_other_networks(home: Path, invite: Invite) -> list[str]:
    """Return the identities whose journals have records of other chains only."""
    from ...ledger.client.chain_memory import PREFIX, network_prefix
    from ...ledger.identity_journal import read_journal

    invite_prefix = network_prefix(
        parse_id(invite.genesis, field="genesis") + parse_id(invite.program, field="program")
    )
    names = []
    for folder in sorted(home.glob("*/journal")):
        with read_journal(folder) as journal:
            keys = [key for key, _ in journal.items(PREFIX)]
        if keys and not any(key.startswith(invite_prefix) for key in keys):
            names.append(folder.parent.name)
    return names
