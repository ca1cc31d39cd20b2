"""`cyxnode gateway --local`: a network on this machine whose nodes serve real small models."""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

from ...client.local.models import register_model
from ...client.local.network import open_network
from ...client.profile import Profile
from ...client.seeds import SeedSources
from ..demo.demo import teller

NODES = 2  # each holds the models: one answers, the other verifies or takes over


@dataclass(frozen=True, slots=True)
class LocalModel:
    """A GGUF file or the URL of a model server, and what the market calls the model there. `context`: how many tokens
    that server reads and writes, 0 for as many as others would offer."""

    name: str
    place: str | Path
    context: int = 0


@asynccontextmanager
async def open_local(models: Iterable[LocalModel]) -> AsyncIterator[tuple[Profile, SeedSources]]:
    """Who buys there, and where it finds the others. All of it is gone at the end, but for the model's file."""
    home = Path(tempfile.mkdtemp(prefix="cyxnode-gateway-"))
    say = teller()
    try:
        for model in models:
            say(f"measuring the throughput of {model.name} on this machine")
            await register_model(home, model.name, model.place, model.context)
        async with open_network(home, NODES, say) as network:
            yield Profile(home, "requester", None, network.rpc, None), SeedSources(network.bootstrap)
    finally:
        shutil.rmtree(home, ignore_errors=True)
