"""Who passes the door: callers of this machine, with a key that is good, and does not ask too often."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing
from trio.testing import MockClock

from cyxnode.gateway.auth.gate import ANONYMOUS_KEY, AuthMiddleware
from cyxnode.gateway.auth.keys import Keys
from cyxnode.gateway.errors import error_response
from cyxnode.protocol.errors import LocalError

HOST = {"host": "127.0.0.1:8321"}


class Room:
    """An application behind a door. It notes whose requests come in."""

    def __init__(self, folder: Path, *, crowded: bool = False, **options: bool) -> None:
        self.keys, self.came, self.leave = Keys(folder), list[str](), trio.Event()
        if not crowded:
            self.leave.set()
        self.door = AuthMiddleware(self, self.keys, error_response, **options)

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        self.came.append(scope["key"].name)
        await self.leave.wait()
        await send({"type": "http.response.start", "status": 200, "headers": []})

    async def ask(self, headers: dict[str, str], path: str = "/v1/models") -> int:
        statuses: list[int] = []

        async def send(message: Any) -> None:
            statuses.append(message.get("status", 0))

        raw = [(name.encode(), value.encode()) for name, value in (HOST | headers).items()]
        await self.door({"type": "http", "path": path, "headers": raw}, trio.sleep_forever, send)  # type: ignore[arg-type]
        return statuses[0]


async def test_a_key_opens_until_it_is_removed(tmp_path: Path) -> None:
    room = Room(tmp_path / "keys")
    key = room.keys.add("laptop")
    assert key not in "".join(path.read_text() for path in (tmp_path / "keys").iterdir())
    assert await room.ask({"authorization": f"Bearer {key}"}) == 200
    assert await room.ask({"x-api-key": key}) == 200
    assert room.came == ["laptop"] * 2
    assert [await room.ask({}), await room.ask({"x-api-key": f"{key}x"}), await room.ask({"x-api-key": ""})] == [
        401
    ] * 3
    room.keys.remove("laptop")
    assert await room.ask({"x-api-key": key}) == 401


async def test_pages_of_other_sites_stay_outside_even_with_a_key(tmp_path: Path) -> None:
    room = Room(tmp_path)
    key = {"x-api-key": room.keys.add("laptop")}
    assert await room.ask(key | {"host": "example.org"}) == 403
    assert await room.ask(key | {"origin": "https://example.org"}) == 403
    assert await room.ask(key | {"origin": "http://localhost:3000"}) == 200
    far = Room(tmp_path, local=False)
    assert await far.ask(key | {"host": "gateway.example.org"}) == 200
    assert await far.ask({"host": "gateway.example.org"}) == 401


async def test_without_keys_every_program_of_this_machine_is_nobody(tmp_path: Path) -> None:
    room = Room(tmp_path, open=True)
    assert await room.ask({}) == 200 and room.came == [ANONYMOUS_KEY.name]
    assert await room.ask({"origin": "https://example.org"}) == 403


async def test_a_rate_is_kept(tmp_path: Path, autojump_clock: MockClock) -> None:
    room = Room(tmp_path)
    headers = {"x-api-key": room.keys.add("laptop", per_minute=3)}
    assert [await room.ask(headers) for _ in range(5)] == [200, 200, 200, 429, 429]
    await trio.sleep(20)
    assert [await room.ask(headers) for _ in range(2)] == [200, 429]
    await trio.sleep(3_600)
    assert [await room.ask(headers) for _ in range(4)] == [200, 200, 200, 429]


async def test_so_many_are_answered_at_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cyxnode.gateway.auth.gate.GATEWAY_REQUESTS_MAX", 2)
    room, statuses = Room(tmp_path, open=True, crowded=True), list[int]()

    async def ask() -> None:
        statuses.append(await room.ask({}))

    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(ask)
        await trio.testing.wait_all_tasks_blocked()
        assert statuses == [503]
        room.leave.set()
    assert statuses == [503, 200, 200] and await room.ask({}) == 200


def test_names_are_told_apart(tmp_path: Path) -> None:
    keys = Keys(tmp_path)
    keys.add("laptop")
    for name in ("laptop", "", "../x", "a b"):
        with pytest.raises(LocalError, match="name"):
            keys.add(name)
    with pytest.raises(LocalError, match="existing keys: laptop"):
        keys.remove("phone")
