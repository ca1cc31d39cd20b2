"""`cyxnode gateway`: the APIs that people's tools speak already, in front of the network."""

from __future__ import annotations

import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click
import trio

from ...common.options import Heading, option
from ...protocol.callers import is_loopback
from ...protocol.errors import LocalError
from ...protocol.limits.compute import CONTEXT_MAX
from ...protocol.units import MicroCyx, NodeId
from ..options.seeding import IN_HOME, seed_options
from ..options.serving import listen_option, ready_options, run_until_told, say_ready
from ..options.settings import bundled, faucet_option, profile_options
from ..submit.options import BuyerOptions, node_option
from ..submit.prices import parse_budget
from .keys import FOLDER, keys

if TYPE_CHECKING:
    from ...gateway.auth.keys import Keys
    from ...scheduler.buyer.service import BuyerService
    from .local import LocalModel

PORT = 8321
MODEL = "HuggingFaceTB/SmolLM2-360M-Instruct"
"""What --local serves: the smallest that answers well, under a free licence. Two nodes hold it at a time."""
SESSION = "session"  # the key that is printed at the start, and ends with the gateway


@dataclass(frozen=True, slots=True)
class GatewayOptions(BuyerOptions):
    """What `cyxnode gateway` is told."""

    listen: tuple[str, int]
    prefer: str
    node: frozenset[NodeId]
    daily_budget: MicroCyx
    usd_per_cyx: float
    no_key: bool
    local: bool
    places: tuple[str, ...]
    as_json: bool
    until_stdin_closes: bool


def _daily_budget(_: click.Context, __: click.Parameter, text: str | None) -> MicroCyx:
    return parse_budget(text, field="daily_budget")


@click.group("gateway", invoke_without_command=True)
@profile_options("requester")
@seed_options(IN_HOME)
@listen_option(f"127.0.0.1:{PORT}", "Address of the API; port 0 picks a free one.")
@click.option("--local", is_flag=True, help="Start a network on this machine, with a small model and test funds.")
@click.option(
    "--from",
    "places",
    metavar="SOURCE",
    multiple=True,
    help=(
        "Model that --local serves: a Hugging Face repository, a folder, a GGUF file, or the URL of an "
        f"OpenAI-compatible server (all its models). Repeatable (default: {MODEL})."
    ),
)
@click.option("--no-key", is_flag=True, help="Accept requests from this machine without an API key.")
@option(
    "--budget",
    default=None,
    help="Maximum cost of one contract, in CYX (default: ten minutes of generation).",
    group=Heading.PRICE,
)
@option(
    "--daily-budget",
    default=None,
    callback=_daily_budget,
    help="Daily spending limit over all keys, in CYX (default: none).",
    group=Heading.PRICE,
)
@option(
    "--prefer",
    type=click.Choice(["cheapest", "fastest"]),
    default="cheapest",
    show_default=True,
    help="How to choose a worker. A request can override it with MODEL:cheapest, MODEL:fastest or MODEL:NODE_ID.",
    group=Heading.PRICE,
)
@node_option
@option(
    "--usd-per-cyx",
    type=click.FloatRange(0, 1_000_000),
    default=0,
    help="Also show prices in US dollars, at this exchange rate.",
    group=Heading.PRICE,
)
@faucet_option
@ready_options
@bundled("options", GatewayOptions)
def gateway(options: GatewayOptions) -> None:
    """Serve OpenAI-, Anthropic- and Ollama-compatible APIs backed by the network. Each response is paid per token,
    by default to the cheapest reliable worker. Workers can read the prompts."""
    if click.get_current_context().invoked_subcommand is not None:
        return
    if options.no_key and not is_loopback(options.listen[0]):
        raise LocalError(
            "is allowed only on a loopback address", field="no_key", fix="listen on 127.0.0.1, or use keys"
        )
    if options.places and not options.local:
        raise LocalError("applies only with --local", field="from", fix="add --local, or see cyxnode models add")
    if math.isnan(options.usd_per_cyx):
        raise LocalError(
            "is not a number", field="usd_per_cyx", fix="give the price of one CYX in US dollars, such as 0.05"
        )
    budget = parse_budget(options.budget)
    models = _local_models(options) if options.local else []
    run_until_told(partial(_serve, options, models, budget), until_stdin_closes=options.until_stdin_closes)


gateway.add_command(keys)


def _local_models(options: GatewayOptions) -> list[LocalModel]:
    """What --local serves, once it is here."""
    from ...client.local.models import name_of
    from ...executor.models.hub.location import FILES, is_server
    from ...frontend.exporting.export import servable_gguf
    from .local import LocalModel

    kept = options.profile.home / FILES
    say = partial(click.echo, err=True)
    models = list[LocalModel]()
    for place in options.places or [MODEL]:
        if is_server(place):
            from ...executor.backends.server import models_at

            served = trio.run(models_at, place)
            models += [LocalModel(name, place, min(context, CONTEXT_MAX)) for name, context in served.items()]
        else:
            models.append(LocalModel(name_of(place), servable_gguf(place, kept, say)))
    return models


async def _serve(options: GatewayOptions, models: list[LocalModel], budget: MicroCyx, told_to_stop: trio.Event) -> None:
    """Until told to stop; then it says goodbye to all workers, whose contracts end at once."""
    from ...client.requester.session import JobSession
    from ...gateway.app import GatewayContext
    from ...gateway.app import gateway as gateway_app
    from ...gateway.auth.budgets import Budgets
    from ...gateway.auth.keys import Keys
    from ...gateway.routing.market import Market
    from ...gateway.routing.router import Router
    from ...gateway.server import serve_app
    from ...scheduler.wire.supervision import plain_nursery

    async with _joined(options, models) as (service, folder), plain_nursery() as nursery:
        kept = Keys(folder / FOLDER)
        market = Market(service, options.node, options.prefer == "fastest", options.usd_per_cyx)
        budgets = Budgets(kept, options.daily_budget)
        board = Router(service, market, nursery, budget, partial(budgets.spend, budgets.whole))
        context = GatewayContext(market, board, budgets, JobSession(service, nursery, folder))
        app = gateway_app(context, local=is_loopback(options.listen[0]), no_key=options.no_key)
        url = await nursery.start(partial(serve_app, app, *options.listen))
        key = _session_key(kept)
        try:
            # the first is the one to try, in words
            names = [served.name for served in sorted(await market.models(), key=lambda one: one.dimensions)]
            say_ready(options.as_json, _greeting(url, key, names), url=url, key=key, models=names)
            await told_to_stop.wait()
            nursery.cancel_scope.cancel()
        finally:
            kept.remove(SESSION)


@asynccontextmanager
async def _joined(options: GatewayOptions, models: list[LocalModel]) -> AsyncIterator[tuple[BuyerService, Path]]:
    """On the network of the profile, or on one that is started for it; with the folder of the identity."""
    from .local import open_local

    if models:
        async with open_local(models) as (profile, seeds):
            here = replace(options, profile=profile, bootstrap=seeds, faucet=True)
            async with _joined(here, []) as joined:
                yield joined
        return
    opened, folder = options.join()
    async with opened(lambda news: None) as service:
        yield service, folder


def _session_key(kept: Keys) -> str:
    """A new one. That of a gateway that was killed is worth nothing any more."""
    if any(key.name == SESSION for key in kept.all()):
        kept.remove(SESSION)
    return kept.add(SESSION, sees_all=True)


def _greeting(url: str, key: str, models: list[str]) -> str:
    """With lines to paste."""
    model = models[0] if models else "MODEL"
    asked = f'{{"model": "{model}", "messages": [{{"role": "user", "content": "Hello!"}}]}}'
    return (
        f"gateway {url} ready; its API key for this session is {key}\n"
        f"models: {', '.join(models) or 'none is served yet'}\n"
        f"in a browser: {url}/#{key}\n"
        "\n"
        f"export OPENAI_BASE_URL={url}/v1 OPENAI_API_KEY={key}\n"
        f"export ANTHROPIC_BASE_URL={url} ANTHROPIC_API_KEY={key}\n"
        f"curl {url}/v1/chat/completions -H 'authorization: Bearer {key}' -d '{asked}'"
    )
