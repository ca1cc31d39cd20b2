"""The options and the application that `cyxnode gateway` and `cyxnode studio` share."""

from __future__ import annotations

import math
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

import click

from ....cli.submit.options import BuyerOptions, node_option
from ....cli.submit.prices import parse_budget
from ....common.options import Heading, option, stacked
from ....protocol.errors import LocalError
from ....protocol.hosts import is_loopback
from ....protocol.units import MicroCyx
from ....scheduler.buyer.auction.sellers import Sellers
from .keys import FOLDER

if TYPE_CHECKING:
    from starlette.types import ASGIApp

    from ....client.requester.session import JobSession
    from ...app import GatewayContext
    from ...studio.setup.home_setup import HomeSetup


@dataclass(frozen=True, slots=True)
class ServingOptions(BuyerOptions):
    """The options of a command that runs a gateway."""

    prefer: str
    node: Sellers
    daily_budget: MicroCyx
    usd_per_cyx: float
    local: bool
    as_json: bool
    until_stdin_closes: bool


def _daily_budget(_: click.Context, __: click.Parameter, text: str | None) -> MicroCyx:
    return parse_budget(text, field="daily_budget")


def _exchange_rate(_: click.Context, __: click.Parameter, rate: float) -> float:
    if math.isnan(rate):
        fix = "give the price of one CYX in US dollars, such as 0.05"
        raise LocalError("is not a number", field="usd_per_cyx", fix=fix)
    return rate


purchase_options = stacked(
    option(
        "--budget",
        default=None,
        help="Maximum price of each inference contract, in CYX (default: ten minutes of generation). "
        "The gateway opens further contracts as needed; --daily-budget limits the total.",
        group=Heading.PRICE,
    ),
    option(
        "--daily-budget",
        default=None,
        callback=_daily_budget,
        help="Daily spending limit over all keys, in CYX (default: none).",
        group=Heading.PRICE,
    ),
    option(
        "--prefer",
        type=click.Choice(["cheapest", "fastest"]),
        default="cheapest",
        show_default=True,
        help=(
            "How to choose a worker. In a group, cheapest takes the bid that would end first. "
            "A request can override it with MODEL:cheapest, MODEL:fastest or MODEL:NODE_ID."
        ),
        group=Heading.PRICE,
    ),
    node_option,
    option(
        "--usd-per-cyx",
        type=click.FloatRange(0, 1_000_000),
        default=0,
        callback=_exchange_rate,
        help="Also show prices in US dollars, at this exchange rate.",
        group=Heading.PRICE,
    ),
)


async def build_app(
    session: JobSession,
    options: ServingOptions,
    budget: MicroCyx,
    host: str,
    *,
    no_key: bool = False,
    resume: bool = True,
    setup: HomeSetup | None = None,
) -> tuple[ASGIApp, GatewayContext]:
    """Build the gateway of a session, to be served on `host`. `budget` is the maximum price of one conversation."""
    from ....client.requester.offline import OfflineSession
    from ...app import GatewayContext
    from ...app import gateway as gateway_app
    from ...auth.budgets import Budgets
    from ...auth.keys import Keys
    from ...routing.dispatcher import Dispatcher
    from ...routing.market import Market

    service = session.service
    sellers = Sellers() if isinstance(session, OfflineSession) else await service.resolve(options.node)
    market = Market(service, sellers.only, options.prefer == "fastest", options.usd_per_cyx)
    budgets = Budgets(Keys(session.folder / FOLDER), options.daily_budget)
    dispatcher = Dispatcher(market, session.nursery, budget, partial(budgets.spend, budgets.gateway_account))
    context = GatewayContext(market, dispatcher, budgets, session, setup=setup)
    return gateway_app(context, local=is_loopback(host), no_key=no_key, resume=resume), context
