"""`cyxnode gateway --local`: a network on this machine whose nodes serve real small models."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

import click

from ....cli.demo.demo import timed_printer
from ....client.local.network import open_network
from ....client.local.temporary_home import temporary_home
from ....client.profile import Profile
from ....client.seeds import SeedSources
from ....common.installer import shell_line
from ....extensions.serving.models.home_registry import register_model

NODES = 2  # Both serve every model: one responds, and the other verifies or takes over.


@dataclass(frozen=True, slots=True)
class LocalModel:
    """A model to serve under `name`.

    `source` is a GGUF file or the URL of a model server. `context` is that server's context length in tokens, or 0 for
    the default.
    """

    name: str
    source: str | Path
    context: int = 0


@asynccontextmanager
async def open_local(models: Iterable[LocalModel]) -> AsyncIterator[tuple[Profile, SeedSources]]:
    """Start a temporary network that serves `models`, and yield a buyer's profile and the bootstrap addresses.

    Its keys and its chain are deleted on exit.
    """
    report = timed_printer()
    with temporary_home(report) as home:
        for model in models:
            report(f"measuring the throughput of {model.name} on this machine")
            await register_model(home, model.name, model.source, model.context)
        async with open_network(home, NODES, report) as network:
            click.echo(_home_notes(home), err=True)
            yield Profile(home, "requester", None, network.rpc, None), SeedSources(network.bootstrap)


def _home_notes(home: Path) -> str:
    add_key = shell_line("cyxnode", "gateway", "keys", "add", "NAME", "--home", str(home))
    return (
        f"note: the home {home} is temporary: only its files and adapters stay when the gateway stops; "
        "`cyxnode studio --local` also keeps its keys and runs\n"
        f"note: add a key to this gateway with: {add_key}"
    )
