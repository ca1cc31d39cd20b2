"""The exchange of greetings, in which two peers show their vouchers and both end with the newer member list.

A greeting costs its receiver at most two signature checks. A list is accepted from anybody, but sent only to an
admitted peer.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from ...protocol.envelope import codec
from ...protocol.errors import Refusal, RemoteError
from ...protocol.limits.members import GREETING_TIMEOUT_S
from ...protocol.members.greeting import GREETING_MAX_BYTES, MEMBERS_PROTOCOL, Greeting, decode_greeting
from ...protocol.members.member_list import open_list
from ...protocol.members.roster import Roster
from ...protocol.ports.transport import Transport
from ...protocol.units import NodeId
from ..limits.transport import REQUEST_MAX_BYTES

assert GREETING_MAX_BYTES <= REQUEST_MAX_BYTES, "a full member list could not be presented"


class GreetingExchange:
    """Sends and answers one key's greetings. `on_greeting` is called after each that it has received."""

    def __init__(self, roster: Roster, on_greeting: Callable[[], None]) -> None:
        self._roster = roster
        self._on_greeting = on_greeting

    async def answer(self, peer: NodeId, payload: bytes) -> bytes:
        """Handle a request on MEMBERS_PROTOCOL."""
        try:
            greeting = self._receive(peer, payload)
        except RemoteError as error:
            raise Refusal(str(error), peer=peer) from None
        return codec.encode(self._greeting_for(peer, greeting))

    async def greet(self, transport: Transport, peer: NodeId) -> Greeting:
        """Greet `peer`, send it our list if it has an older one, and return its last answer. Raises CyxError."""
        answer = await self._send(transport, peer, self._greeting_for(peer, None))
        follow_up = self._greeting_for(peer, answer)
        return await self._send(transport, peer, follow_up) if follow_up.member_list else answer

    async def _send(self, transport: Transport, peer: NodeId, greeting: Greeting) -> Greeting:
        raw = await transport.request(peer, MEMBERS_PROTOCOL, codec.encode(greeting), timeout_s=GREETING_TIMEOUT_S)
        return self._receive(peer, raw)

    def _greeting_for(self, peer: NodeId, received: Greeting | None) -> Greeting:
        signed = self._roster.signed
        voucher = self._roster.own_voucher
        if signed is None:
            return Greeting(voucher=voucher)
        standing = self._roster.standing(peer, None if received is None else received.voucher)
        is_behind = received is not None and (received.version is None or received.version < signed.version)
        member_list = signed.raw if is_behind and standing == "admitted" else b""
        return Greeting(version=signed.version, voucher=voucher, standing=standing, member_list=member_list)

    def _receive(self, peer: NodeId, raw: bytes) -> Greeting:
        roster = self._roster
        greeting = decode_greeting(raw)
        if greeting.member_list:
            with suppress(RemoteError):  # such as the list of another network on the same cluster
                roster.keep(open_list(greeting.member_list, roster.genesis, roster.signer))
        if greeting.voucher is not None:
            roster.accept_voucher(peer, greeting.voucher)
        self._on_greeting()
        return greeting
