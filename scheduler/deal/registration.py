"""Decides in which pools a node registers as a juror.

Each registration locks stake, also for days after the node has left the pool. A node therefore keeps the registrations
that it has on the chain, and adds another one only while as much stake again stays free for its own work.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from ...protocol.units import MicroCyx
from .office import Office

REGISTRATIONS_MAX = 8  # of one key: the Solana program has room for no more


def affordable(wanted: Sequence[bytes], held: Collection[bytes], elsewhere: int, most: int) -> list[bytes]:
    """The pools to judge in, of those `wanted` in order of priority. The first one and those `held` always count.
    `elsewhere` registrations are locked in other pools, and the stake allows `most` in all."""
    chosen = [pool for pool in wanted if pool == wanted[0] or pool in held]
    room = min(most, REGISTRATIONS_MAX) - elsewhere - len(chosen)
    return chosen + [pool for pool in wanted if pool not in chosen][: max(0, room)]


async def choose_pools(office: Office, wanted: Sequence[bytes], standing: Collection[bytes], stake: int) -> list[bytes]:
    """The same by what the chain shows. `standing` are registrations that may still be on their way there."""
    party, each = office.party, office.config.place_stake
    slot, purse = await office.slot(), await office.ask(party.ledger.purse, party.me)
    kept_from = slot - office.config.waits.place_kept
    on_chain = set[bytes]()
    for pool in wanted:
        roll = await office.ask(party.ledger.roll, pool)
        if any(place.key == party.me and place.until >= kept_from for place in roll.places):
            on_chain.add(pool)
    if not each:
        return affordable(wanted, {*on_chain, *standing}, 0, REGISTRATIONS_MAX)
    locked = MicroCyx(0) if purse is None else purse.stake - purse.at_risk - purse.free_stake
    return affordable(wanted, {*on_chain, *standing}, max(0, locked // each - len(on_chain)), stake // each - 1)
