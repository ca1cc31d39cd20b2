"""Maps the access tokens of a private chain to its callers."""

from __future__ import annotations

from collections.abc import Mapping
from hashlib import sha256

from ..client.endpoint import PRIVATE_CHAIN_PATH

OPERATOR = ""
"""The founder, to whom the limits per home do not apply."""
INVITEE = "invitee"
"""A holder of the invite of a network with a member list. It may read only what it needs to verify that invite."""
ANYBODY = "anybody"
"""A holder of an open network's shared token. Its IP address stands in for a home."""


class ChainAccess:
    """The tokens that are valid now. A caller is one of the constants above, or the id of a home."""

    def __init__(self, callers: Mapping[str, str]) -> None:
        self.replace(callers)

    def replace(self, callers: Mapping[str, str]) -> None:
        """Accept only the tokens that are keys of `callers` from now on, also on connections that are open."""
        # A lookup by digest takes no time that depends on how much of a token was right.
        self._callers = {
            sha256((PRIVATE_CHAIN_PATH + token).encode()).digest(): caller for token, caller in callers.items()
        }

    def caller_of(self, path: bytes) -> str | None:
        """Return the caller whose token is in a request's path, or None."""
        return self._callers.get(sha256(path).digest())
