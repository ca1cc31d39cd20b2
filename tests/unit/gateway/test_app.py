"""What stands between the dialects and the switchboard."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest
from trio.testing import MockClock

from cyxnode.gateway.routing.response_stream import CompletedResponse, InferenceRequest, ResponseStream
from cyxnode.protocol.inference import InferTask
from cyxnode.protocol.units import JobId, MicroCyx, NodeId
from support.gateway.gateway_world import opened


class Board:
    """Remembers the salts of what it is asked."""

    def __init__(self) -> None:
        self.salts = list[str]()

    async def answer(self, asked: InferenceRequest, spoken: ResponseStream, market) -> CompletedResponse:
        self.salts.append(asked.task.salt)
        return CompletedResponse("", 1, 1, "end", "", MicroCyx(0), JobId(b""), NodeId(b""))


@pytest.mark.slow
async def test_no_key_can_find_out_by_the_clock_what_others_have_asked(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with opened(tmp_path) as here:
        office = replace(here.office, router=(board := Board()))  # type: ignore[arg-type]
        office.keys.add("laptop")
        for key in office.keys.all() * 2:
            await office.answer(key, InferenceRequest("sim", InferTask(prompts=("Hello",))), ResponseStream((), print))
    laptop, phone, *again = board.salts
    assert again == [laptop, phone] and laptop != phone


@pytest.mark.slow
async def test_the_dashboard_shows_the_home_only_to_a_key_that_sees_all(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    (folder := tmp_path / "requester").mkdir()
    async with opened(folder) as gateway, gateway.client() as client:
        owner = {"x-api-key": gateway.office.keys.add("owner", sees_all=True)}
        assert (await client.get("/dashboard/status", headers={"x-api-key": "none"})).status_code == 401
        guest, whole = [(await client.get("/dashboard/status", headers=key)).json() for key in ({}, owner)]
        assert (guest["home"], whole["home"]) == ("", str(tmp_path))
        assert guest["gateway"] == whole["gateway"] == "requester"
