"""Asks or warns before a job's secrets may go to a member who has had none of this buyer's.

The winner is known only after the auction, when nobody may be there to answer. So the question comes before the
announcement, and the job is then limited to the homes that are accepted.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace

from ....common.text import plain
from ....protocol.errors import LocalError
from ....scheduler.buyer.pricing import Pricing
from ....scheduler.buyer.quote import Quote
from ....scheduler.buyer.request import JobRequest
from .secret_homes import SecretHomes

Ask = Callable[[str], Awaitable[bool]]


async def with_consent(buyer: Pricing, quote: Quote, ask: Ask) -> Quote:
    """Ask about each new home that could run a job, and limit it to the known ones. Raises LocalError if none is."""
    request = quote.request
    if not request.secrets:
        return quote
    homes = _secret_homes(buyer)
    declined_homes = []
    for home in homes.new_among(buyer.offers(request)):
        if await ask(plain(f"{home} may run this job, and could then read {', '.join(request.secrets)}. Allow that?")):
            homes.add(home)
        else:
            declined_homes.append(home)
    sellers = request.terms.sellers
    declined_keys = sellers.but.union(*map(homes.members.keys_of, declined_homes))
    limited_quote = quote.with_terms(sellers=replace(sellers, homes=homes.known(), but=declined_keys))
    if buyer.offers(request) and not buyer.offers(limited_quote.request) and declined_homes:
        fix = "leave the secrets out, or name another member with --node"
        raise LocalError("no member who could run the job may have its secrets", field="secret", fix=fix)
    return limited_quote


def secrets_warning(buyer: Pricing, request: JobRequest) -> str:
    """Return the warning for a job that nobody was asked about, or an empty string."""
    if not request.secrets or request.terms.sellers.homes:
        return ""
    names = " or ".join(_secret_homes(buyer).new_among(buyer.offers(request)))
    text = f"{', '.join(request.secrets)} may go to {names}, who has had no secret of yours, and can read it"
    return plain(text) if names else ""


def _secret_homes(buyer: Pricing) -> SecretHomes:
    return SecretHomes(buyer.party.journal, buyer.party.wire.members, buyer.party.me)
