"""Tests the gateway context, which connects the API dialects to the router."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest
from trio.testing import MockClock

from cyxnode.extensions.serving.router.response_stream import CompletedResponse, ResponseStream
from cyxnode.gateway.routing.request import InferenceRequest
from cyxnode.protocol.inference import InferTask
from cyxnode.protocol.units import JobId, MicroCyx, NodeId
from support.gateway.gateway_world import opened


class RecordingRouter:
    """A router that records the cache salt of each request."""

    def __init__(self) -> None:
        self.salts = list[str]()

    async def answer(self, request: InferenceRequest, response_stream: ResponseStream, market) -> CompletedResponse:
        self.salts.append(request.task.salt)
        return CompletedResponse("", 1, 1, "end", "", MicroCyx(0), JobId(b""), NodeId(b""))


@pytest.mark.slow
async def test_each_key_has_its_own_stable_prefix_cache_salt(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with opened(tmp_path) as here:
        context = replace(here.context, dispatcher=(router := RecordingRouter()))  # type: ignore[arg-type]
        context.keys.add("laptop")
        for key in context.keys.all() * 2:
            await context.answer(key, InferenceRequest("sim", InferTask(prompts=("Hello",))), ResponseStream(print))
    laptop, phone, *again = router.salts
    assert again == [laptop, phone] and laptop != phone


@pytest.mark.slow
async def test_the_dashboard_shows_the_home_only_to_a_key_that_sees_all(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    (folder := tmp_path / "requester").mkdir()
    async with opened(folder) as gateway, gateway.client() as client:
        owner = {"x-api-key": gateway.context.keys.add("owner", sees_all=True)}
        assert (await client.get("/dashboard/status", headers={"x-api-key": "none"})).status_code == 401
        guest, whole = [(await client.get("/dashboard/status", headers=key)).json() for key in ({}, owner)]
        assert (guest["home"], whole["home"]) == ("", str(tmp_path))
        assert guest["gateway"] == whole["gateway"] == "requester"
