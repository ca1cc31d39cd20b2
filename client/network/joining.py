"""Joins a network by its invite file or by a peer's address: verifies it, enrols, and records both in the home.

A command with `--bootstrap` joins the network of that peer. With `--rpc` or `--program`, it does so only for an address
with a fingerprint. If an address without one does not answer, a command in a home that has no network warns, and uses
the local chain.
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

import trio
from msgspec.structs import replace

from ...bootstrap.dns_seeds import is_dnsaddr, resolve_dnsaddr, system_resolver
from ...ledger.client.routes import token_of
from ...protocol.errors import LocalError, RemoteError, TransientError
from ...protocol.units import base58, parse_id
from ..config import load_config
from .address_record import AddressRecord
from .chain_check import NetworkUnreachable, verify_on_chain
from .display import are_prices_requested
from .enrolment import Enrolment, enrolled_name, invite_token, request_enrolment, save_enrolment
from .invite import Invite, parse_invite, read_invite_bytes
from .member_file import store_list
from .membership import (
    JOINED_INVITE_FILE,
    chain_token,
    current_view,
    joined_invite,
    replace_membership,
    save_chain_token,
    save_settings,
    with_chain_token,
)
from .open_settings import NoSettings, PeerSilent, SignedSettings, fetch_settings
from .peer_file import store_entries
from .pinning import checked_address, is_address, pinned_fingerprint, without_pin

if TYPE_CHECKING:
    from ...ledger.deployment.program_code import ProgramCode

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class JoinResult:
    """The invite now in force, and whether the home was new to its network. `replaced` is an older invite to the
    same network that was in force until now. `home_name` is the home's name in the member list, if it is listed.
    `code` is the deployed program, if the chain was asked. `is_pinned` says that the user gave the fingerprint."""

    invite: Invite
    is_new: bool
    replaced: Invite | None = None
    home_name: str | None = None
    code: ProgramCode | None = None
    is_pinned: bool = False

    @property
    def summary(self) -> str:
        """One line for the user."""
        verb = "joined" if self.is_new else "member of"
        name = f'; this home is "{self.home_name}"' if self.home_name else ""
        return f'{verb} the network "{self.invite.name}", fingerprint {self.invite.fingerprint}{name}'

    @property
    def details(self) -> list[str]:
        """What a newcomer should know before it stakes or pays: who holds its money, and where to get some."""
        shows_money = not self.invite.is_group or are_prices_requested()
        lines = [f"escrow program: {self.code.summary}"] if self.code is not None and shows_money else []
        if self.invite.open:
            lines.append(f"funds: {funds_advice(self.invite)}")
        if self.is_new and not self.is_pinned:
            step = "stake or pay" if shows_money else "go on"
            lines.append(f"Compare the fingerprint with the one that the network's founder sees before you {step}.")
        return lines


def funds_advice(invite: Invite) -> str:
    """Say how a newcomer gets the money to stake or to pay."""
    if invite.faucet:
        advice = "test money, which nodes and buyers get from the network's faucet by themselves"
    else:
        advice = (
            "you need this network's CYX, and SOL for fees. `cyxnode wallet balance` shows your address (for a node, "
            "add `--name node`); give it to the founder, or to anybody who has some"
        )
    return f'{advice}. The founder says: "{invite.funds}"' if invite.funds else advice


def join_network(
    home: Path,
    path: Path,
    *,
    switch: bool = False,
    verify: bool = True,
    display_name: str = "",
    confirm: bool = False,
    accept_unknown_program: bool = False,
    get_token: Callable[[], str] | None = None,
) -> JoinResult:
    """Make a network the default of `home`. Blocks, and may be called inside or outside an event loop.

    `path` is an invite file, or the address of a peer of an open network. Joining again needs no connection, and of two
    invites to one network the newer stays in force. A home that belongs to another network raises LocalError unless
    `switch` is set. Only the invite's own signer may leave out `verify`. With `confirm`, a member asks again: for newer
    settings, or for its enrolment, which raises LocalError if it was removed. The founder does not enrol through its
    node, and passes `get_token`, which returns the home's own access token.
    """
    joining = _Joining(home, path.as_posix(), switch, verify, display_name, confirm, accept_unknown_program, get_token)
    return joining.join(read_settings(home, path, must_ask=confirm))


def read_settings(home: Path, path: Path, *, must_ask: bool) -> SignedSettings:
    """Read an invite file, or fetch the settings from the peer whose address `path` is. Raises LocalError."""
    if is_address(path.as_posix()):
        return _settings_from_peers(home, [path.as_posix()], must_ask=must_ask)
    raw = read_invite_bytes(path)
    return SignedSettings(parse_invite(raw, str(path)), raw)


def join_through_bootstrap(
    home: Path, addresses: Sequence[str], *, has_own_chain: bool, warn: Callable[[str], None] | None = None
) -> JoinResult | None:
    """Join the open network of the peers that were given as bootstrap nodes. Returns None if they are in none.

    Addresses without a fingerprint are only bootstrap nodes if the chain is known in another way: from the command
    (`has_own_chain`), from the home's settings, or because it is the local one, which needs no settings. `warn`
    is called if the local chain is used only because no peer has answered.
    """
    from ...ledger.contracts.layout import LOCAL_PROGRAM_ID

    joining = _Joining(home, addresses[0])
    if pinned_fingerprint(addresses):
        return joining.join(_settings_from_peers(home, addresses, must_ask=False))
    invite = joined_invite(home)
    is_configured = any(_setting(home, key) for key in ("rpc", "program"))
    if has_own_chain or (is_configured and not (invite is not None and invite.open)):
        return None
    try:
        settings = _settings_from_peers(home, addresses, must_ask=False)
    except NoSettings as error:
        if isinstance(error, PeerSilent) and warn is not None:
            warn(f"no network was joined, so the local chain is used: {error.message} (fix: {error.fix})")
        return None
    return None if settings.invite.program == base58(LOCAL_PROGRAM_ID) else joining.join(settings)


def view_to_verify(home: Path, invite: Invite, record: AddressRecord | None = None) -> Invite:
    """Return the invite at its current addresses. On a cluster, an RPC server that the user has set is asked instead
    of an open network's own, which a stranger has chosen."""
    view = current_view(home, invite, record)
    own_rpc = os.environ.get("CYXNODE_RPC") or load_config(home).shared.get("rpc") if invite.open else None
    return replace(view, rpc=own_rpc) if own_rpc and not token_of(invite.rpc) else view


def _setting(home: Path, key: str) -> object:
    return os.environ.get(f"CYXNODE_{key.upper()}") or load_config(home).get((), key)


def _resolved(addresses: Sequence[str]) -> list[str]:
    """Return the peer addresses that these stand for, without pins. A DNS name may fail if others remain."""
    peers = list[str]()
    failure = None
    for text in map(without_pin, addresses):
        if not is_dnsaddr(text):
            peers.append(checked_address(text))
            continue
        try:
            peers += resolve_dnsaddr(text, system_resolver)
        except (LocalError, TransientError) as error:
            failure = error
    if not peers:
        raise NoSettings(f"no peer was found: {failure}", field="address", fix="check the name, or give an address")
    return peers


def _settings_from_peers(home: Path, addresses: Sequence[str], *, must_ask: bool) -> SignedSettings:
    """Fetch an open network's settings. A member keeps its own if it knows these peers, or if they have gone."""
    fingerprint = pinned_fingerprint(addresses)

    def fetch() -> SignedSettings:
        return _run(partial(fetch_settings, _resolved(addresses), fingerprint))

    invite = joined_invite(home)
    if must_ask or invite is None or not invite.open or fingerprint not in ("", invite.fingerprint):
        return fetch()
    if not set(map(without_pin, addresses)) <= set(current_view(home, invite).bootstrap):
        with suppress(NoSettings):
            return fetch()
    return SignedSettings(invite, read_invite_bytes(home / JOINED_INVITE_FILE))


@dataclass(frozen=True, slots=True)
class _Joining:
    """One attempt to join, with the arguments of `join_network`. `source` is the file or address that the user gave."""

    home: Path
    source: str
    switch: bool = False
    verify: bool = True
    display_name: str = ""
    confirm: bool = False
    accept_unknown_program: bool = False
    get_token: Callable[[], str] | None = None

    def join(self, settings: SignedSettings) -> JoinResult:
        home = self.home
        invite = settings.invite
        current = joined_invite(home)
        is_new = current is None or current.fingerprint != invite.fingerprint
        if current is not None and not is_new and (invite == current or invite.issued_at_s < current.issued_at_s):
            return self._stay(current, settings.entries)
        if is_new and not self.switch:
            _refuse_other_network(home, self.source, invite, current)
        enrolment = code = None
        own_token = "" if self.get_token is None else self.get_token()
        if self.verify:
            enrolment, code = _run(
                partial(contact_network, home, invite, self.display_name, settings.record, own_token)
            )
            if enrolment is not None:
                own_token = enrolment.token
            if is_new and code.release is None and not self.accept_unknown_program:
                raise self._unknown_program_error(invite, code)
        replace_membership(home, invite, settings.raw, own_token)
        store_entries(home, invite, settings.entries)
        save_settings(home, invite, settings.record)
        if enrolment is not None:
            store_list(home, invite, enrolment.member_list)
        is_pinned = is_address(self.source) and "#" in self.source
        return JoinResult(invite, is_new, None if is_new else current, enrolled_name(home, invite), code, is_pinned)

    def _stay(self, invite: Invite, entries: Sequence[str]) -> JoinResult:
        home = self.home
        store_entries(home, invite, entries)
        if self.get_token is not None:
            save_chain_token(home, invite, self.get_token())
        elif self.verify and invite_token(invite) and (self.confirm or not chain_token(home, invite)):
            with suppress(RemoteError, TransientError):  # The founder may be offline.
                save_enrolment(home, invite, _run(partial(request_enrolment, home, invite, self.display_name)))
        save_settings(home, invite)
        return JoinResult(invite, is_new=False, home_name=enrolled_name(home, invite))

    def _unknown_program_error(self, invite: Invite, code: ProgramCode) -> LocalError:
        fix = (
            "if the network runs a newer release, update cyxnode; if you trust its founder, run "
            f"`cyxnode network join --accept-unknown-program {shlex.quote(self.source)}`"
        )
        return LocalError(f'"{invite.name}" runs {code.summary}: {code.risk}', field="program", fix=fix)


def _run(function: Callable[[], Awaitable[T]]) -> T:
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(trio.run, function).result()


async def contact_network(
    home: Path, invite: Invite, display_name: str, record: AddressRecord | None = None, own_token: str = ""
) -> tuple[Enrolment | None, ProgramCode]:
    """Enrol the home if the network has a member list, and verify the invite against its chain. Raises LocalError.

    The chain is asked even if the bootstrap node is silent, since only the chain can tell that another network has
    taken the address.
    """
    enrolment = silence = None
    try:
        if invite_token(invite):
            enrolment = await request_enrolment(home, invite, display_name)
            own_token = enrolment.token
    except TransientError as error:
        silence = error
    except RemoteError as error:
        text = f'the network "{invite.name}" did not enrol this home: {error}'
        raise LocalError(text, field="invite", fix="tell its operator") from None
    token = own_token or invite_token(invite)
    code = await verify_on_chain(with_chain_token(view_to_verify(home, invite, record), token))
    if silence is not None:
        raise NetworkUnreachable(invite, f"its bootstrap node does not answer: {silence}")
    return enrolment, code


def _refuse_other_network(home: Path, source: str, invite: Invite, current: Invite | None) -> None:
    if current is not None:
        text = f'{home} belongs to the network "{current.name}" ({current.fingerprint})'
    elif names := _identities_of_other_networks(home, invite):
        text = f"{home} holds the history of another network (in {', '.join(names)})"
    else:
        return
    fix = (
        f"use a separate --home for each network; or run `cyxnode network join --switch {shlex.quote(source)}`, "
        "and stakes and unfinished jobs stay on the old network"
    )
    subject = "this peer is in" if is_address(source) else "this invite is for"
    raise LocalError(f'{text}, but {subject} "{invite.name}" ({invite.fingerprint})', field="invite", fix=fix)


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
