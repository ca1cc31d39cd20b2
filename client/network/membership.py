"""Records which network a home has joined.

Two files record it, both private because the RPC URL may hold an access token. `network.invite` is the verified invite.
`network.toml` holds the settings that follow from it, which commands read as defaults below `config.toml`.
Once the network has moved, `network.addresses` holds its newest address record, and the settings follow that.
Once the home has enrolled, `network.token` holds its own access token, which replaces the invite's in the settings.

Joining writes the token, then the invite, then the settings. So whoever sees a network's invite or settings also finds
the token, without which the chain refuses all but a few reads.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import tomli_w
from msgspec.structs import replace

from ...common.commands import cyxnode_command
from ...common.files import make_home, write_atomically
from ...common.records import read_stored, reporting_damage
from ...ledger.client.routes import token_of, with_token
from ...protocol.contract.draw import JURORS_MIN
from ...protocol.errors import LocalError, file_errors
from ...protocol.units import NodeId, base58
from .address_record import AddressRecord, read_record, signer_of, with_addresses
from .invite import Invite, read_invite, read_invite_bytes
from .member_file import MEMBERS_FILE
from .peer_file import PEERS_FILE, stored_peers

JOINED_INVITE_FILE = "network.invite"
SETTINGS_FILE = "network.toml"
ADDRESSES_FILE = "network.addresses"
TOKEN_FILE = "network.token"
EARLIER_TOKEN_FILE = "network.token.earlier"  # the token of the network that a home is switching away from
MEMBERSHIP_FILES = (  # Remove them in this order, and copy them in the reverse order.
    SETTINGS_FILE,
    JOINED_INVITE_FILE,
    ADDRESSES_FILE,
    TOKEN_FILE,
    EARLIER_TOKEN_FILE,
    MEMBERS_FILE,
    PEERS_FILE,
)
OWN_ADDRESSES_FILE = "network/own.addresses"  # written by a network that runs in this home; never passed on
_HEADER = "# Written by `cyxnode network join`. To override a setting, put it into config.toml.\n"


def joined_invite(home: Path) -> Invite | None:
    """Return the invite of the network that `home` has joined, or None."""
    path = home / JOINED_INVITE_FILE
    try:
        return read_invite(path) if path.exists() else None
    except LocalError as error:
        if not path.exists():  # Another process has just left the network.
            return None
        fix = f"run `{cyxnode_command('network')} leave`, then join again"
        raise LocalError(error.message, field="invite", fix=fix) from None


def invite_for(home: Path, program: bytes) -> Invite | None:
    """Return the invite that `home` has joined, unless its network runs another program."""
    invite = joined_invite(home)
    return invite if invite is not None and invite.program == base58(program) else None


def stored_providers(home: Path, program: bytes) -> dict[NodeId, tuple[str, ...]]:
    """Return the addresses of the providers that any process of `home` has seen on the network of `program`."""
    invite = invite_for(home, program)
    return {} if invite is None else stored_peers(home, invite).provider_addresses()


def network_min_jury(home: Path, program: bytes, local_min: object = None) -> int:
    """Return the minimum jury size on the network that runs `program`.

    Only the network's signed invite can lower it, or the `local_min` that a local network has written into its home's
    settings.
    """
    from ...ledger.contracts.layout import LOCAL_PROGRAM_ID

    if (invite := joined_invite(home)) is not None:
        return min(invite.min_jurors, JURORS_MIN) if invite.program == base58(program) else JURORS_MIN
    return 0 if program == LOCAL_PROGRAM_ID and local_min == 0 else JURORS_MIN


def save_membership(home: Path, invite: Invite, raw: bytes) -> None:
    """Record a verified invite. The settings come second, so no command uses a network whose invite is not recorded."""
    _write(home, JOINED_INVITE_FILE, raw)
    save_settings(home, invite)


def replace_membership(home: Path, invite: Invite, raw: bytes, token: str) -> None:
    """Record a verified invite in place of the home's, with the home's own `token` if it has got one.

    The home keeps its earlier network if a write fails, or if the process is killed before it has written the invite.
    """
    earlier_invite = joined_invite(home)
    earlier_raw = b"" if earlier_invite is None else read_invite_bytes(home / JOINED_INVITE_FILE)
    if token:
        if earlier_invite is not None and (earlier_token := chain_token(home, earlier_invite)):
            _write_token(home, EARLIER_TOKEN_FILE, earlier_invite, earlier_token)
        _write_token(home, TOKEN_FILE, invite, token)
    try:
        save_membership(home, invite, raw)
    except LocalError:
        if earlier_raw:
            _write(home, JOINED_INVITE_FILE, earlier_raw)
        raise
    if token:
        with suppress(OSError):  # The file is ignored while `network.token` has the joined network's token.
            (home / EARLIER_TOKEN_FILE).unlink()


def save_settings(home: Path, invite: Invite, record: AddressRecord | None = None) -> None:
    """Bring `network.toml` up to date, after storing `record` if that is newer."""
    if record is not None and record.sequence > max(invite.sequence, _sequence(stored_record(home, invite))):
        _write(home, ADDRESSES_FILE, record.raw)
    view = current_view(home, invite)
    settings = {key: getattr(view, key) for key in ("rpc", "program", "bootstrap", "faucet", "min_jurors")}
    _write(home, SETTINGS_FILE, (_HEADER + tomli_w.dumps(settings)).encode())
    if not (home / JOINED_INVITE_FILE).exists():  # Another process has left the network since the invite was read.
        forget_membership(home)


def save_chain_token(home: Path, invite: Invite, token: str) -> None:
    """Store the access token that the home got by enrolling, and use it in the settings."""
    _write_token(home, TOKEN_FILE, invite, token)
    save_settings(home, invite)


def _write_token(home: Path, name: str, invite: Invite, token: str) -> None:
    _write(home, name, f"{invite.fingerprint} {token}\n".encode())


def chain_token(home: Path, invite: Invite) -> str:
    """Return the home's own token for the invite's network, or "". Enrolling again replaces a lost one."""

    def parse(data: bytes) -> str:
        words = data.decode("ascii").split()
        if len(words) != 2:
            raise ValueError("expected a fingerprint and a token")
        return words[1] if words[0] == invite.fingerprint and words[1].isalnum() else ""

    for name in (TOKEN_FILE, EARLIER_TOKEN_FILE):
        with reporting_damage():
            if token := read_stored(home / name, parse, "join the network again"):
                return token
    return ""


def with_chain_token(invite: Invite, token: str) -> Invite:
    """Return the invite with `token` in its private chain's URL. An empty token and a cluster's URL change nothing."""
    return replace(invite, rpc=with_token(invite.rpc, token)) if token and token_of(invite.rpc) else invite


def current_view(home: Path, invite: Invite, record: AddressRecord | None = None) -> Invite:
    """Return the invite with the home's own token, and the newest addresses from `home` or `record`.

    The home that runs the network gets loopback addresses. The peers through which a home has joined an open network
    follow the founder's addresses.
    """
    invite = with_chain_token(invite, chain_token(home, invite))
    for candidate in (record, stored_record(home, invite)):
        if candidate is not None and candidate.sequence > invite.sequence:
            invite = with_addresses(invite, candidate.addresses)
    own_record = stored_record(home, invite, OWN_ADDRESSES_FILE)
    if own_record is not None and own_record.sequence >= invite.sequence:
        invite = with_addresses(invite, own_record.addresses)
    return replace(invite, bootstrap=invite.bootstrap + stored_peers(home, invite).entries) if invite.open else invite


def is_url_of(home: Path, invite: Invite, rpc: str) -> bool:
    """Return whether `rpc` is or was the URL that joining gave the home, and not one that the user chose."""
    urls = (invite.rpc, current_view(home, invite).rpc)
    if not (token_of(rpc) and token_of(invite.rpc)):
        return rpc in urls
    has_same_address = any(with_token(rpc, token_of(url)) == url for url in urls)
    return has_same_address or ("#" in rpc and token_of(rpc) in map(token_of, urls))


def current_rpc(home: Path, rpc: str) -> str:
    """Update a stored RPC URL to the joined network's current addresses. Other URLs are returned unchanged."""
    invite = joined_invite(home)
    return current_view(home, invite).rpc if invite is not None and is_url_of(home, invite, rpc) else rpc


def stored_record(home: Path, invite: Invite, name: str = ADDRESSES_FILE) -> AddressRecord | None:
    """Return the address record in the home's file `name`, or None if it is missing or invalid."""
    return read_record(home / name, invite.genesis, signer_of(invite))


def _sequence(record: AddressRecord | None) -> int:
    return 0 if record is None else record.sequence


def _write(home: Path, name: str, content: bytes) -> None:
    with file_errors(home, field="home", fix="choose a writable --home"):
        make_home(home)
        path = home / name
        if not path.exists() or path.read_bytes() != content:
            write_atomically(path, content, mode=0o600)


def forget_membership(home: Path) -> bool:
    """Remove the membership files, and return whether any existed. Keys and journals are kept."""
    paths = [path for name in MEMBERSHIP_FILES if (path := home / name).exists()]
    with file_errors(home, field="home", fix="check its owner and mode"):
        for path in paths:
            path.unlink(missing_ok=True)
        if paths:  # A running process may have written the settings again before the invite was removed.
            (home / SETTINGS_FILE).unlink(missing_ok=True)
    return bool(paths)
