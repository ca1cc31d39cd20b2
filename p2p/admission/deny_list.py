"""The operator's deny list: a file of peers with which no connection is allowed in either direction.

Each line has one peer, as '12D3KooW…' or as a base58 node id, and `#` begins a comment. The file is polled every
DENY_LIST_POLL_S. If a changed file cannot be read, the previous list stays in force, since a partial list would admit
peers that the operator has blocked.
"""

from __future__ import annotations

from pathlib import Path

import structlog

from ...protocol.errors import LocalError
from ...protocol.units import NodeId, parse_id
from ..limits.transport import DENY_LIST_MAX
from ..peer_id import node_of_text

_FIELD = "deny-list"
_log = structlog.get_logger()


class DenyList:
    """The peers listed in a file. The constructor raises LocalError if the file cannot be read."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._stamp = self._read_stamp()
        self._nodes = read_peers(path)

    def __contains__(self, node: object) -> bool:
        return node in self._nodes

    @property
    def nodes(self) -> frozenset[NodeId]:
        return self._nodes

    def refresh(self) -> bool:
        """Reload the file if it was modified, and return whether the list has changed."""
        stamp = self._read_stamp()
        if stamp == self._stamp:
            return False
        self._stamp = stamp
        previous_nodes = self._nodes
        try:
            self._nodes = read_peers(self._path)
        except LocalError as error:
            _log.error("deny_list_unreadable", path=str(self._path), cause=str(error), peers=len(previous_nodes))
        return self._nodes != previous_nodes

    def _read_stamp(self) -> tuple[int, ...]:
        try:
            status = self._path.stat()
        except OSError:
            return ()
        return status.st_mtime_ns, status.st_size, status.st_ino


def read_peers(path: Path) -> frozenset[NodeId]:
    """Read the peers listed in a file. Raises a LocalError that names the first invalid line."""
    try:
        lines = path.read_text(encoding="utf-8").splitlines()
    except (OSError, UnicodeDecodeError) as error:
        raise LocalError(f"{path}: {error}", field=_FIELD, fix="give a readable text file") from None
    nodes = set()
    for number, line in enumerate(lines, 1):
        text = line.partition("#")[0].strip()
        if text:
            nodes.add(_parse_peer(text, f"{path}, line {number}"))
    if len(nodes) > DENY_LIST_MAX:
        raise LocalError(f"{path} lists {len(nodes)} peers", field=_FIELD, fix=f"at most {DENY_LIST_MAX}")
    return frozenset(nodes)


def _parse_peer(text: str, location: str) -> NodeId:
    try:
        return node_of_text(text)
    except LocalError:
        pass
    try:
        return NodeId(parse_id(text, field=_FIELD))
    except LocalError:
        fix = "write one peer id per line, 12D3KooW… or a node id in base58"
        raise LocalError(f"{location}: {text[:64]!r} is not a peer id", field=_FIELD, fix=fix) from None
