"""Says whose PC is off when a private chain does not answer, and reaches a job's worker meanwhile.

A market's chain is always up, so a command that cannot reach it fails. A group's chain runs on its founder's PC, which
may well be off. Its members know each other's addresses, so commands can go on with a `ChainFallback`.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from ...ledger.client.replacement import is_replaced
from ...protocol.errors import ChainUnreachable, RpcRefused
from ...protocol.network_policy import NetworkPolicy
from ...protocol.units import parse_id
from ...scheduler.peers.service import PresenceService
from .admission import stored_members
from .locating import known_addresses
from .membership import current_view, is_url_of, joined_invite
from .observer import open_observer
from .roster import KnownMember, load_roster
from .survey import survey_peers


def joined_policy(home: Path, rpc: str) -> NetworkPolicy:
    """Return the rules of the network at `rpc` as the home has last seen them, without connecting."""
    if (invite := joined_invite(home)) is None or not is_url_of(home, invite, rpc):
        return NetworkPolicy()
    members = stored_members(home, parse_id(invite.program, field="program"))
    return NetworkPolicy(members, invite.faucet, partial(is_replaced, rpc))


@dataclass(frozen=True, slots=True)
class ChainFallback:
    """What a member of a group can do without the chain. `outage` says whose PC is off."""

    home: Path
    outage: str

    def connect(self) -> AbstractAsyncContextManager[PresenceService]:
        return open_without_chain(self.home)


def chain_fallback(home: Path, rpc: str, error: BaseException | None = None) -> ChainFallback | None:
    """Return the fallback for the chain at `rpc`. There is none on a market, or for an `error` that is no outage."""
    if error is not None and (not isinstance(error, ChainUnreachable) or isinstance(error, RpcRefused)):
        return None
    policy = joined_policy(home, rpc)
    return ChainFallback(home, policy.chain_outage) if policy.is_group else None


def peers_met(home: Path) -> list[KnownMember]:
    """Return the peers that the home's jobs have met. Its roster has them only if it has ever run a survey."""
    peers = known_addresses(home).items()
    return [KnownMember(node=node, last_seen_ms=0, addresses=tuple(addresses)) for node, addresses in peers]


@asynccontextmanager
async def open_without_chain(home: Path) -> AsyncIterator[PresenceService]:
    """Connect to a group's members at their last known addresses, with a key that the home vouches for."""
    invite = joined_invite(home)
    assert invite is not None, "only a joined network is a group"
    members = [member for member in load_roster(home).members if member.addresses] + peers_met(home)
    genesis = parse_id(invite.genesis, field="genesis")
    async with open_observer(home, genesis, parse_id(invite.program, field="program")) as presence:
        await survey_peers(presence, current_view(home, invite).bootstrap, members, ())
        yield presence
