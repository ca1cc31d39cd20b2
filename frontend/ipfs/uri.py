"""`ipfs://CID[/path][?filename=NAME]`."""

from __future__ import annotations

import re
from dataclasses import dataclass
from os import PathLike, fspath
from urllib.parse import unquote

from ...protocol.errors import LocalError
from .blocks import Cid

_SCHEME = re.compile(r"ipfs:/+", re.IGNORECASE)  # `Path` leaves one slash of the two


@dataclass(frozen=True, slots=True)
class IpfsUri:
    cid: Cid
    path: tuple[str, ...]
    name: str  # the file's, which tells its format; empty for a bare CID


def is_ipfs(source: object) -> bool:
    """Whether a source of data is meant as an IPFS URI."""
    return isinstance(source, str | PathLike) and _SCHEME.match(str(fspath(source))) is not None


def parse_uri(text: str) -> IpfsUri:
    """Raises LocalError."""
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
