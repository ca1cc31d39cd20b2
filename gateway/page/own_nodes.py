"""The balances and earnings of the nodes in the gateway's home.

Reading them takes a call to the chain for each node, and a dashboard asks every few seconds, so they are cached.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path

from msgspec import Struct

from ...client.cache import Cache
from ...client.profile import load_key
from ...client.requester.session import JobSession
from ...node.status.earnings import run_in_thread
from ...node.status.record import EarningsRecord, net_of_shares
from ...protocol.errors import LocalError
from ...protocol.units import NodeId, base58
from ..limits import OWN_NODES_MAX, OWN_NODES_TTL_S


class OwnNode(Struct, kw_only=True):
    id: str
    name: str
    earned_micro_cyx: int
    balance_micro_cyx: int
    stake_micro_cyx: int


@dataclass(slots=True)
class OwnNodes:
    """Reports on the staked identities in the gateway's home."""

    session: JobSession
    cache: Cache[None, list[OwnNode]] = field(default_factory=lambda: Cache(1, OWN_NODES_TTL_S))

    async def report(self) -> list[OwnNode]:
        """Return each node's earnings, balance and stake, sorted by name."""
        rows = self.cache.get(None)
        if rows is None:
            rows = await self._read()
            self.cache[None] = rows
        return rows

    async def _read(self) -> list[OwnNode]:
        rows = []
        ledger = self.session.service.party.ledger
        for path in sorted(self.session.folder.parent.glob("*/key.json"))[:OWN_NODES_MAX]:
            try:
                node = NodeId(load_key(path).node_id)
                purse = await ledger.purse(node)
                if purse is None or not purse.stake:
                    continue
                network = (await ledger.config()).genesis, ledger.program
                earned = await run_in_thread(_earned, path.parent, network, purse.done)
            except LocalError:
                continue  # the dashboard's status says what is wrong with that identity
            rows.append(
                OwnNode(
                    id=base58(node),
                    name=path.parent.name,
                    earned_micro_cyx=earned,
                    balance_micro_cyx=purse.balance,
                    stake_micro_cyx=purse.stake,
                )
            )
        return rows


def _earned(folder: Path, network: tuple[bytes, bytes], work_paid: int) -> int:
    """Return a node's lifetime earnings from its record, or else from the Solana program's counter of paid work."""
    record = EarningsRecord(folder)
    account = record.latest(network)
    return net_of_shares(work_paid) if account is None else record.earnings(account.id).lifetime.earned_micro_cyx
