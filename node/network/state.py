"""Stores the settings and keys of an operator's network, in the home's folder `network`."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import msgspec

from ...client.profile import load_key, make_key
from ...common.files import make_home, write_atomically
from ...ledger.client.endpoint import PRIVATE_CHAIN_PATH
from ...ledger.client.routes import private_chain_url, with_token
from ...ledger.locks import PROBE_WAIT_S, FileLock
from ...ledger.private.quotas import MemberLimits
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import DamagedRecord, LocalError, file_errors
from ...protocol.stored import refuse_newer

FORMAT_VERSION = 4  # Version 2 added TLS and allows an empty `host`, 3 the member list, and 4 open networks.
_LOCK_FILE = "network.lock"
_PID_FILE = "network.pid"
CURRENT_INVITE = "signed-invite.toml"  # The newest invite. Members get a copy of this file.


class NetworkState(msgspec.Struct, frozen=True, kw_only=True):
    """The options of the last start. `cluster_rpc` is empty for a private chain, and `host` if none was given.

    The defaults describe a network of version 1.
    """

    version: int = FORMAT_VERSION
    name: str
    host: str
    host_was_own: bool = False  # whether this machine had that address at some start
    listen: str
    rpc_port: int
    peer_port: int
    min_jurors: int
    invite_path: str  # relative to the folder if it is inside the home
    token: str  # the chain's token for everybody on an open network, and in invites from before release 0.5.0
    operator_token: str = ""  # opens the private chain to the network's own processes
    # Whether the network is older than member lists, and has yet to get its first.
    predates_list: bool = msgspec.field(default=True, name="begins_open")
    is_open: bool = False  # whether the network was created without a member list
    funds: str = ""  # the advice for an open network's newcomers
    limits: MemberLimits = MemberLimits()
    cluster_rpc: str = ""
    invite_rpc: str = ""
    genesis: str = ""
    upnp: bool | None = None  # None leaves the choice to CYXNODE_UPNP.
    allow_sleep: bool = False
    tls: bool = False
    certificate: str = ""  # Identifies the TLS certificate that was used at the last start.
    plain_http: bool = True  # whether invites from before `tls` are still valid

    def __repr__(self) -> str:
        return f"NetworkState({self.name!r})"

    @property
    def ports(self) -> list[int]:
        """The TCP ports that members connect to."""
        return [self.peer_port] if self.cluster_rpc else [self.rpc_port, self.peer_port]

    @property
    def own_rpc(self) -> str:
        """The URL by which the operator's machine reaches the chain."""
        return self.cluster_rpc or private_chain_url(
            [(local_host(self.listen), self.rpc_port)], self.operator_token or self.token, self.certificate
        )

    @property
    def members_rpc(self) -> str:
        """The URL in the invite, unless the address record names one. The registry replaces its token."""
        if self.cluster_rpc:
            return self.invite_rpc or self.cluster_rpc
        if self.invite_rpc:
            return self.invite_rpc.rstrip("/") + PRIVATE_CHAIN_PATH + self.token
        return with_token(self.own_rpc, self.token)


class NetworkIsRunning(LocalError):
    """Another process holds the lock on the network's folder."""


class _Versioned(msgspec.Struct):
    version: int


@dataclass(frozen=True, slots=True)
class NetworkFolder:
    """The files of the network that a home runs. Only the owner can read them."""

    path: Path

    @classmethod
    def of(cls, home: Path) -> NetworkFolder:
        return cls(Path(os.path.abspath(home)) / "network")

    def load(self) -> NetworkState | None:
        """Return the saved state, or None if no network was created in this home."""
        file = self.path / "settings.json"
        try:
            raw = file.read_bytes()
            refuse_newer(str(file), msgspec.json.decode(raw, type=_Versioned).version, FORMAT_VERSION, field="home")
            return msgspec.json.decode(raw, type=NetworkState)
        except (FileNotFoundError, NotADirectoryError):
            return None
        except (OSError, msgspec.MsgspecError, UnicodeError, RecursionError) as error:
            raise DamagedRecord(str(file), error) from None

    def require(self) -> NetworkState:
        if (state := self.load()) is None:
            fix = "run `cyxnode network create`, or give the --home in which you did"
            raise LocalError(f"no network was created in {self.path.parent}", field="home", fix=fix)
        return state

    def save(self, state: NetworkState) -> None:
        write_private(self.path / "settings.json", msgspec.json.format(msgspec.json.encode(state)) + b"\n", "home")

    def invite_path(self, state: NetworkState) -> Path:
        """Return the path of the invite file that the operator hands out."""
        return Path(os.path.normpath(self.path / state.invite_path))

    def has_key(self, role: str) -> bool:
        """Return whether the key for `role` is in the folder. The operator may keep it offline."""
        return (self.path / f"{role}.json").exists()

    def key(self, role: str) -> KeyPair:
        """Load the key of "authority", "treasury" or "program". A missing key is created only for a new network."""
        file = self.path / f"{role}.json"
        if file.exists():
            return load_key(file)
        if self.load() is not None:
            raise LocalError(f"{file} is missing", field="home", fix="put it back, or restore it from a backup")
        return make_key(file)

    @property
    def lock_path(self) -> Path:
        return self.path / _LOCK_FILE

    def is_running(self) -> bool:
        return FileLock(self.lock_path).held_by_another()

    def write_pid(self) -> None:
        """Name this process as the one that `network stop` signals. A full disk does not keep it from running."""
        with suppress(LocalError):
            write_private(self.path / _PID_FILE, str(os.getpid()).encode(), "home")

    def read_pid(self) -> int:
        """Return the process that last ran the network, or 0 if that is unknown."""
        try:
            return int((self.path / _PID_FILE).read_text())
        except (OSError, ValueError):
            return 0

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Create the folder, and keep a second process from running the same network."""
        with file_errors(self.path, field="home", fix="choose a writable --home"):
            make_home(self.path.parent)
            self.path.mkdir(exist_ok=True, mode=0o700)
        lock = FileLock(self.lock_path)
        if not lock.acquire(PROBE_WAIT_S):
            fix = "stop it first with `cyxnode network stop`, or give another --home for a second network"
            raise NetworkIsRunning(f"the network in {self.path} is already running", field="home", fix=fix)
        try:
            yield
        finally:
            lock.release()


def local_host(listen: str) -> str:
    """Return the address at which this machine reaches a server that is bound to `listen`."""
    return {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(listen, listen)


def write_private(path: Path, content: bytes, field: str) -> None:
    """Replace a file atomically, with mode 0600. Raises LocalError, which names `field`."""
    with file_errors(path, field=field, fix="choose a writable path"):
        write_atomically(path, content, mode=0o600)
