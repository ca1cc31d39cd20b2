"""Limits a job that has secrets to the homes that its user has chosen.

These are the buyer's own home, those that the user has accepted at a terminal, and for one job those of `--node` or
`--yes`. The winner is known only after the auction, when nobody may be there to answer. So any question comes before
the announcement, and each auction ignores the bids of all other homes.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace

from ....common.installer import shell_line
from ....common.text import plain
from ....protocol.errors import LocalError
from ....scheduler.buyer.auction.sellers import Sellers
from ....scheduler.buyer.pricing import Pricing
from ....scheduler.buyer.quote import Quote
from ....scheduler.buyer.request import JobRequest
from ....scheduler.wire.party import Party
from .secret_homes import SecretHomes

Ask = Callable[[str], Awaitable[bool]]
_NO_HOME = frozenset({""})  # No member has this name, whereas an empty set would admit all.


def chosen_sellers(party: Party, sellers: Sellers) -> Sellers:
    """Return sellers that admit only the chosen homes, also if another appears later."""
    if sellers.only and not sellers.homes:
        return sellers
    members = party.wire.members
    homes = sellers.homes or _secret_homes(party).known() or _NO_HOME
    other_keys = (members.keys_of(name) for name in members.names() if name not in homes)
    return replace(sellers, homes=homes, but=sellers.but.union(*other_keys))


def check_consent(buyer: Pricing, request: JobRequest) -> None:
    """Raise LocalError if a job has secrets, and only homes that were not chosen could run it."""
    if not request.secrets:
        return
    limited_request = request.with_terms(sellers=chosen_sellers(buyer.party, request.terms.sellers))
    homes = sorted(_secret_homes(buyer.party).homes_of(buyer.offers(request)))
    if homes and not buyer.offers(limited_request):
        names = ", ".join(request.secrets)
        problem = f"only {' or '.join(homes)} could run the job now, and you have not allowed them to read {names}"
        option = "--yes" if request.terms.sellers.only else shell_line("--node", homes[0])
        fix = f"choose who may with {option}, accept them once at a terminal, or leave the secrets out"
        raise LocalError(plain(problem), field="secret", fix=plain(fix))


async def with_consent(buyer: Pricing, quote: Quote, ask: Ask | None, *, accepts_all: bool = False) -> Quote:
    """Limit a job whose nodes the user has not named to the accepted homes. Raises LocalError if none could run it.

    Each other home that could run it is asked about, and a yes is remembered. `accepts_all` holds only for this job.
    """
    request = quote.request
    if not request.secrets:
        return quote
    homes = _secret_homes(buyer.party)
    new_homes = homes.homes_of(buyer.offers(request)) - homes.known()
    for home in () if accepts_all else sorted(new_homes):
        question = f"{home} may run this job, and could then read {', '.join(request.secrets)}. Allow that?"
        if ask is not None and await ask(plain(question)):
            homes.add(home)
    accepted_homes = homes.known().union(new_homes if accepts_all else ())
    sellers = replace(request.terms.sellers, homes=accepted_homes or _NO_HOME)
    check_consent(buyer, request.with_terms(sellers=sellers))
    return quote.with_terms(sellers=chosen_sellers(buyer.party, sellers))


def _secret_homes(party: Party) -> SecretHomes:
    return SecretHomes(party.journal, party.wire.members, party.me)
