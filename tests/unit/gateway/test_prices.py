"""What answers cost and how quickly they come, as clients and the dashboard are told."""

from __future__ import annotations

from pathlib import Path

import httpx
import pytest
from trio.testing import MockClock

from cyxnode.protocol.limits.shared import MICRO
from support.gateway.gateway_world import opened

pytestmark = pytest.mark.slow
ASKED = {"model": "sim", "messages": [{"role": "user", "content": "Hello there"}]}


async def test_prices_are_told_in_dollars_at_the_owners_rate(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with (
        opened(tmp_path, usd_per_cyx=0.5) as here,
        httpx.AsyncClient(base_url=here.url, headers={"x-api-key": here.key}, timeout=3_600) as client,
    ):
        said = await client.post("/v1/chat/completions", json=ASKED)
        cost = float(said.headers["x-cyxnode-cost"])
        assert float(said.headers["x-cyxnode-usd"]) == pytest.approx(cost / 2)
        (card,) = (await client.get("/v1/models")).json()["data"]
        usage, pricing = said.json()["usage"], {name: float(usd) for name, usd in card["pricing"].items()}
        whole = usage["prompt_tokens"] * pricing["prompt"] + usage["completion_tokens"] * pricing["completion"]
        assert whole == pytest.approx(cost / 2, abs=2 / MICRO)
        assert (await client.get("/v1/network")).json()["usd_per_cyx"] == 0.5


async def test_how_quickly_a_node_answers_is_shown_once_it_has(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with (
        opened(tmp_path) as here,
        httpx.AsyncClient(base_url=here.url, headers={"x-api-key": here.key}, timeout=3_600) as client,
    ):
        said = await client.post("/v1/chat/completions", json=ASKED)
        told = (await client.get("/v1/network")).json()
        (model,) = told["models"]
        measured = {offer["node"]: offer["first_ms"] for offer in model["offers"]}
        assert measured.pop(said.headers["x-cyxnode-worker"]) >= 50, "a token takes as long"
        assert len(measured) == 4 and not any(measured.values())
        assert told["spent_today_micro_cyx"] == round(float(said.headers["x-cyxnode-cost"]) * MICRO)
        assert told["usd_per_cyx"] is None and "x-cyxnode-usd" not in said.headers
