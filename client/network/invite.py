"""The invite file: everything needed to join a network, as TOML that its authority has signed.

The signature covers the values and not the text, so line endings, comments and spacing may change in transit. A valid
signature alone proves nothing, since anyone can sign a file: `chain_check.py` checks the signer against the chain.

Version 2 added `sequence`, version 3 `token`, and version 4 `open` and `funds`. One class reads them all, since an
absent field has its default and is not signed.
"""

from __future__ import annotations

import json
from hashlib import sha256
from pathlib import Path
from typing import Annotated, Any

import msgspec
import tomli_w
from msgspec import Meta

from ...common.text import plain
from ...common.toml import load_toml
from ...ledger.client.routes import routes_of
from ...p2p.addresses import parse_address
from ...protocol.causes import shortened
from ...protocol.envelope import codec
from ...protocol.envelope.identity import KeyPair, verify
from ...protocol.errors import LocalError, file_errors
from ...protocol.units import parse_id

INVITE_KIND = "cyxnode invite"
INVITE_VERSION = 4
INVITE_MAX_BYTES = 64 * 1024
NAME_MAX_CHARS = 64
FUNDS_MAX_CHARS = 200
BOOTSTRAP_MAX = 16
SEQUENCE_MAX = 2**53
JURORS_MIN = 3
JURORS_MAX = 4096
_SIGNATURE_DOMAIN = b"cyx/invite/1"
_FINGERPRINT_DOMAIN = b"cyx/network"
_HEADER = """\
# An invite to a cyxnode network. Share it only with people who may join.
#   To sell compute:  cyxnode up THIS_FILE
#   To buy compute:   cyxnode network join THIS_FILE
# The values are signed. If you change one, the file is refused.
"""
_RESEND_FIX = "ask the network's operator to send the file again"


class Invite(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True, omit_defaults=True):
    """The signed content. Keys and hashes are in base58, and `rpc` may hold an access token.

    `sequence` is that of the address record (`address_record.py`) from which `rpc` and `bootstrap` were taken.
    An invite with a `token` is good only for enrolling. An `open` network has no member list, and its peers give the
    invite to anybody. `funds` is its founder's advice on where a newcomer gets CYX.
    """

    name: Annotated[str, Meta(min_length=1, max_length=NAME_MAX_CHARS)]
    rpc: str
    genesis: str
    program: str
    mint: str
    bootstrap: Annotated[tuple[str, ...], Meta(min_length=1, max_length=BOOTSTRAP_MAX)]
    faucet: bool
    min_jurors: Annotated[int, Meta(ge=0, le=JURORS_MAX)]  # 0: a job is sold unverified when no jury is online
    issued_at_s: Annotated[int, Meta(ge=0, le=2**53)]
    authority: str
    sequence: Annotated[int, Meta(ge=0, le=SEQUENCE_MAX)] = 0
    token: Annotated[str, Meta(max_length=64)] = ""
    open: bool = False
    funds: str = ""

    @property
    def fingerprint(self) -> str:
        """Identifies the network and its authority. It stays the same when addresses or the access token change."""
        identity = " ".join((self.genesis, self.program, self.authority)).encode()
        digits = sha256(_FINGERPRINT_DOMAIN + identity).hexdigest()[:32]
        return "-".join(digits[offset : offset + 4] for offset in range(0, len(digits), 4))

    @property
    def is_group(self) -> bool:
        """Whether the network has a member list and a faucet, so that its money has no value."""
        return self.faucet and not self.open

    def __repr__(self) -> str:
        return f"Invite({self.name!r}, {self.fingerprint})"


def sign_invite(invite: Invite, authority: KeyPair) -> bytes:
    """Sign an invite and return the file's bytes. Raises LocalError for content that `parse_invite` would refuse."""
    signature = authority.sign(_SIGNATURE_DOMAIN + codec.encode(invite)).hex()
    values = {"kind": INVITE_KIND, "version": INVITE_VERSION, **msgspec.to_builtins(invite), "signature": signature}
    raw = (_HEADER + tomli_w.dumps(values)).encode()
    parse_invite(raw, "the new invite")
    return raw


def read_invite_bytes(path: Path) -> bytes:
    """Read an invite file, up to one byte past the size limit so that `parse_invite` can detect oversize."""
    fix = "give the path of the file that `cyxnode network create` wrote, or an address such as /ip4/.../p2p/..."
    with file_errors(path, field="invite", fix=fix), path.expanduser().open("rb") as file:
        return file.read(INVITE_MAX_BYTES + 1)


def read_invite(path: Path) -> Invite:
    """Read an invite file and verify its signature. Raises LocalError if it is invalid."""
    return parse_invite(read_invite_bytes(path), str(path))


def parse_invite(raw: bytes, source: str) -> Invite:
    """Parse an invite and verify that the authority it names has signed it.

    Raises LocalError otherwise, with `source` as the file's name in the message.
    """
    values = _parse_toml(raw, source)
    version = values.pop("version", None)
    if type(version) is int and INVITE_VERSION < version < 2**16:
        text = f"{source} has format version {version}, and this cyxnode reads version {INVITE_VERSION}"
        raise LocalError(text, field="invite", fix="upgrade cyxnode")
    if "signature" not in values:
        raise LocalError(f"{source} is incomplete: it has no signature", field="invite", fix=_RESEND_FIX)
    try:
        if type(version) is not int or not 1 <= version <= INVITE_VERSION:
            raise ValueError(f"its version is {version!r}")
        signature = bytes.fromhex(msgspec.convert(values.pop("signature"), str))
        invite = msgspec.convert(values, Invite)
        _check_values(invite)
    except (ValueError, msgspec.ValidationError, LocalError) as error:
        cause = f"{error.field}: {error.message}" if isinstance(error, LocalError) else str(error)
        raise LocalError(
            f"{source} is damaged: {plain(shortened(cause, 200))}", field="invite", fix=_RESEND_FIX
        ) from None
    if not verify(parse_id(invite.authority, field="authority"), _SIGNATURE_DOMAIN + codec.encode(invite), signature):
        raise LocalError(f"{source} was changed after it was signed", field="invite", fix=_RESEND_FIX)
    return invite


def check_name(name: str) -> None:
    """Raise LocalError unless `name` can be shown safely in a terminal."""
    if not (name.strip() and name.isprintable() and len(name) <= NAME_MAX_CHARS):
        fix = f"use 1 to {NAME_MAX_CHARS} printable characters"
        raise LocalError(f"{name[:NAME_MAX_CHARS]!r} is not a valid network name", field="name", fix=fix)


def check_funds_advice(text: str) -> None:
    """Raise LocalError unless `text` can be shown safely in a terminal."""
    if not text.isprintable() or len(text) > FUNDS_MAX_CHARS:
        fix = f"write one line of at most {FUNDS_MAX_CHARS} characters"
        raise LocalError("is too long or has control characters", field="funds", fix=fix)


def _parse_toml(raw: bytes, source: str) -> dict[str, Any]:
    fix = "give the file that `cyxnode network create` wrote"
    not_an_invite = LocalError(f"{source} is not a cyxnode invite", field="invite", fix=fix)
    if len(raw) > INVITE_MAX_BYTES:
        raise not_an_invite
    text = raw.decode(json.detect_encoding(raw), errors="replace")  # PowerShell's `>` writes UTF-16.
    if not text.strip():
        raise LocalError(f"{source} is empty", field="invite", fix=_RESEND_FIX)
    try:
        values = load_toml("\n".join(text.splitlines()))
    except ValueError as error:
        if INVITE_KIND not in text:
            raise not_an_invite from None
        raise LocalError(f"{source} is incomplete or damaged: {error}", field="invite", fix=_RESEND_FIX) from None
    if values.pop("kind", None) != INVITE_KIND:
        raise not_an_invite
    return values


def _check_values(invite: Invite) -> None:
    check_name(invite.name)
    check_funds_advice(invite.funds)
    routes_of(invite.rpc)
    for field in ("genesis", "program", "mint", "authority"):
        parse_id(getattr(invite, field), field=field)
    for address in invite.bootstrap:
        parse_address(address)
