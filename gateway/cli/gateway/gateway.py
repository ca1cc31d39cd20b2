"""`cyxnode gateway`: serves the HTTP APIs of OpenAI, Anthropic and Ollama, backed by the network."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click
import trio

from ....cli.options.seeding import IN_HOME, seed_options
from ....cli.options.serving import listen_option, print_ready, ready_options, run_with_graceful_stop
from ....cli.options.settings import bundled, faucet_option, profile_options
from ....cli.submit.prices import parse_budget
from ....protocol.errors import LocalError
from ....protocol.hosts import is_loopback
from ....protocol.limits.compute import CONTEXT_MAX
from ....protocol.units import MicroCyx
from .keys import keys
from .server_record import ServerRecord
from .serving import ServingOptions, build_app, purchase_options
from .session_keys import SESSION_KEY_NAME, create_session_key

if TYPE_CHECKING:
    from ....scheduler.buyer.service import BuyerService
    from .local import LocalModel

PORT = 8321
MODEL = "HuggingFaceTB/SmolLM2-360M-Instruct"
"""The default model of --local.

It is the smallest freely licensed model that responds well, and size matters because two nodes load it.
"""


@dataclass(frozen=True, slots=True)
class GatewayOptions(ServingOptions):
    """The options of `cyxnode gateway`."""

    listen: tuple[str, int]
    no_key: bool
    places: tuple[str, ...]


@click.group("gateway", invoke_without_command=True)
@profile_options("requester")
@seed_options(IN_HOME)
@listen_option(f"127.0.0.1:{PORT}", "Address of the API; port 0 picks a free one.")
@click.option(
    "--local",
    is_flag=True,
    help=(
        "Start a network on this machine, with a small model and test funds. Its home is a temporary folder, which is "
        "printed at startup: give it to `gateway keys add` as --home. Keys and fine-tuned models are deleted at exit, "
        "whereas `studio --local` keeps its runs."
    ),
)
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
@purchase_options
@faucet_option
@ready_options
@bundled("options", GatewayOptions)
def gateway(options: GatewayOptions) -> None:
    """Serve OpenAI-, Anthropic- and Ollama-compatible APIs backed by the network. Each response is paid per token,
    by default to the reliable worker with the best bid. Workers can read the prompts."""
    if click.get_current_context().invoked_subcommand is not None:
        return
    if options.no_key and not is_loopback(options.listen[0]):
        raise LocalError(
            "is allowed only on a loopback address", field="no_key", fix="listen on 127.0.0.1, or use keys"
        )
    if options.places and not options.local:
        raise LocalError("applies only with --local", field="from", fix="add --local, or see cyxnode models add")
    budget = parse_budget(options.budget)
    models = _local_models(options) if options.local else []
    run_with_graceful_stop(partial(_serve, options, models, budget), until_stdin_closes=options.until_stdin_closes)


gateway.add_command(keys)


def _local_models(options: GatewayOptions) -> list[LocalModel]:
    """Return the models that --local serves, downloading and converting them if necessary."""
    from ....extensions.serving.export.export import servable_model
    from ....extensions.serving.gguf.location import FILES, is_server
    from ....extensions.serving.models.home_registry import name_of
    from .local import LocalModel

    models_folder = options.profile.home / FILES
    report = partial(click.echo, err=True)
    models = list[LocalModel]()
    for source in options.places or [MODEL]:
        if is_server(source):
            from ....extensions.serving.backends.server import models_at

            context_lengths = trio.run(models_at, source)
            models += [LocalModel(name, source, min(context, CONTEXT_MAX)) for name, context in context_lengths.items()]
        else:
            models.append(LocalModel(name_of(source), servable_model(source, models_folder, report).path))
    return models


async def _serve(options: GatewayOptions, models: list[LocalModel], budget: MicroCyx, stop: trio.Event) -> None:
    """Serve the API until `stop` is set, and then end all contracts with workers immediately."""
    from ....client.requester.session import JobSession
    from ....scheduler.wire.supervision import plain_nursery
    from ...server import serve_app

    async with _join_network(options, models) as (service, folder), plain_nursery() as nursery:
        session = JobSession(service, nursery, folder)
        server = ServerRecord(folder)
        is_first = server.claim()
        app, context = await build_app(
            session, options, budget, options.listen[0], no_key=options.no_key, resume=is_first
        )
        market = context.market
        key_store = context.keys
        url = await nursery.start(partial(serve_app, app, *options.listen))
        if is_first:
            server.publish(url)
        elif other_url := server.url():
            click.echo(f"note: this identity already serves at {other_url}, which keeps its unfinished work", err=True)
        key_name = SESSION_KEY_NAME if is_first else f"{SESSION_KEY_NAME}.pid{os.getpid()}"
        key = create_session_key(key_store, key_name)
        try:
            # Sort embedding models last, because the greeting uses the first model in a chat example.
            names = [served.name for served in sorted(await market.models(), key=lambda model: model.dimensions)]
            print_ready(options.as_json, _greeting(url, key, names), url=url, key=key, models=names)
            await stop.wait()
            nursery.cancel_scope.cancel()
        finally:
            server.release()
            key_store.remove(key_name)


@asynccontextmanager
async def _join_network(options: GatewayOptions, models: list[LocalModel]) -> AsyncIterator[tuple[BuyerService, Path]]:
    """Join the profile's network as a buyer, or start a local network if there are `models` to serve.

    Yields the buyer service and the identity's folder.
    """
    from .local import open_local

    if models:
        async with open_local(models) as (profile, seeds):
            local_options = replace(options, profile=profile, bootstrap=seeds, faucet=True)
            async with _join_network(local_options, []) as joined:
                yield joined
        return
    open_buyer, folder = options.join()
    async with open_buyer(lambda event: None) as service:
        yield service, folder


def _greeting(url: str, key: str, models: list[str]) -> str:
    """Return the startup message, with shell commands that are ready to paste."""
    from ....extensions.serving.buyer.asking import OWN_MODEL_HINT

    model = models[0] if models else "MODEL"
    body = f'{{"model": "{model}", "messages": [{{"role": "user", "content": "Hello!"}}]}}'
    return (
        f"gateway {url} ready; its API key for this session is {key}\n"
        f"models: {', '.join(models) or 'none is served yet'}\n"
        f"{OWN_MODEL_HINT} as the model\n"
        f"in a browser: {url}/#{key}\n"
        "\n"
        f"export OPENAI_BASE_URL={url}/v1 OPENAI_API_KEY={key}\n"
        f"export ANTHROPIC_BASE_URL={url} ANTHROPIC_API_KEY={key}\n"
        f"curl {url}/v1/chat/completions -H 'authorization: Bearer {key}' -d '{body}'"
    )
