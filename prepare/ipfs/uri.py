"""Parses URIs of the form `ipfs://CID[/path][?filename=NAME]`."""

from __future__ import annotations

import re
from dataclasses import dataclass
from os import PathLike, fspath
from urllib.parse import unquote

from ...protocol.errors import LocalError
from .blocks import Cid

_SCHEME = re.compile(r"ipfs:/+", re.IGNORECASE)  # `Path` collapses the two slashes into one.


@dataclass(frozen=True, slots=True)
class IpfsUri:
    cid: Cid
    path: tuple[str, ...]
    name: str  # The file name, which determines the format. It is empty for a bare CID.


def is_ipfs(source: object) -> bool:
    """Return whether a data source has the `ipfs:` scheme."""
    return isinstance(source, str | PathLike) and _SCHEME.match(str(fspath(source))) is not None


def parse_uri(text: str) -> IpfsUri:
    """Parse an IPFS URI. Raises LocalError if it is malformed."""
    place, _, query = _SCHEME.sub("", text.strip(), count=1).partition("?")
    cid, *rest = place.removeprefix("ipfs/").split("/")
    path = tuple(unquote(part) for part in rest if part)
    try:
        if query and not query.startswith("filename="):
            raise ValueError("its query is not filename=NAME")
        return IpfsUri(Cid.from_text(cid), path, unquote(query.removeprefix("filename=")) or "".join(path[-1:]))
    except ValueError as error:
        fix = "write ipfs://CID or ipfs://CID/path, with the CID that `ipfs add` prints"
        raise LocalError(str(error), field=ascii(text[:120])[1:-1], fix=fix) from None
