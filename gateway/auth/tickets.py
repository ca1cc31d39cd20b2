"""One-use tickets for downloads.

A browser streams a file to disk only from a link, and a link cannot carry a header. The key itself must not be in a
link, because browsers and proxies record links.
"""

from __future__ import annotations

import secrets
from dataclasses import dataclass, field

import trio

from ..limits import KEY_TICKETS_MAX, TICKET_TTL_S
from ..refusals import Refused
from .keys import Key

TICKETS_PATH = "/v1/studio/downloads"


@dataclass(frozen=True, slots=True)
class Ticket:
    key: Key
    target: str  # a path with its query
    expires_at: float


@dataclass(slots=True)
class Tickets:
    _by_link: dict[str, Ticket] = field(default_factory=dict)

    def issue(self, key: Key, target: str) -> str:
        """Return a link that stands for one GET request for `target` with `key`."""
        now = trio.current_time()
        self._by_link = {link: ticket for link, ticket in self._by_link.items() if ticket.expires_at > now}
        if sum(ticket.key == key for ticket in self._by_link.values()) >= KEY_TICKETS_MAX:
            message = f"has {KEY_TICKETS_MAX} unused download links"
            raise Refused(429, message, field="api_key", fix=f"use one, or wait {TICKET_TTL_S:.0f} s")
        link = f"{TICKETS_PATH}/{secrets.token_urlsafe(32)}"
        self._by_link[link] = Ticket(key, target, now + TICKET_TTL_S)
        return link

    def redeem(self, link: str) -> Ticket:
        """Use up a link. Raises Refused if it is unknown or has expired."""
        ticket = self._by_link.pop(link, None)
        if ticket is None or ticket.expires_at <= trio.current_time():
            raise Refused(401, "was already used or has expired", field="link", fix="start the download again")
        return ticket
