"""Models that are cold, and names with and without `:latest`, in a simulated market."""

from __future__ import annotations

from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest
import trio
from msgspec.structs import replace
from trio.testing import MockClock

from cyxnode.extensions.serving.models.record import RegisteredModel
from cyxnode.extensions.serving.models.registry import open_registry
from cyxnode.protocol.language_model import model_id
from support.gateway.gateway_lines import open_router, say
from support.market.conversation_world import MODEL
from support.serving.model_registries import CountingSource, register_models

pytestmark = pytest.mark.slow


class SlowDisk(CountingSource):
    """Like Ollama, it starts over when a load is cancelled."""

    def __init__(self, load_s: float) -> None:
        super().__init__(cold=5)
        self.load_s = load_s

    async def load(self, registered: RegisteredModel, placement: Any) -> Any:
        await trio.sleep(self.load_s)
        return await super().load(registered, placement)


@pytest.mark.parametrize("load_s", [20, 200, 400])
async def test_a_cold_model_may_take_minutes_to_load(load_s: int, tmp_path: Path, autojump_clock: MockClock) -> None:
    register_models(tmp_path, ["cold"])
    async with open_registry([tmp_path], {"gguf": SlowDisk(load_s)}, budget=10) as registry, AsyncExitStack() as stack:
        here, _ = await stack.enter_async_context(open_router(serve=lambda _: registry))
        start_time = trio.current_time()
        response = await say(here, "Hello", tokens=3, to="cold")
        assert response.generated_tokens == 3
        assert load_s <= trio.current_time() - start_time < load_s + 30


async def test_latest_may_be_added_or_left_out_unless_both_are_served(autojump_clock: MockClock) -> None:
    names = ("tagged:latest", "plain", "both", "both:latest")
    models = {name: replace(MODEL, name=name, digest=name.encode().ljust(32)) for name in names}
    aliases = {"tagged": "tagged:latest", "tagged:fastest": "tagged:latest", "plain:latest": "plain"}
    async with open_router(models=tuple(models.values())) as (here, _):
        for requested_name, name in ({name: name for name in names} | aliases).items():
            assert (await here.market.find(requested_name)).model == model_id(models[name]), requested_name
