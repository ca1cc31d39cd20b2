"""Port forwarding by a real miniupnpd. The search for a router never leaves the network namespaces of the test.

It needs `miniupnpd` on PATH, from Debian's miniupnpd-nftables.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from support.network.nat_world import NatWorld, peers, why_not
from support.programs.upnp_router import is_forwarded, miniupnpd

pytestmark = [pytest.mark.long, pytest.mark.soak]
PUBLIC = 3
HOME = 4


@pytest.fixture(autouse=True, params=["default", "upnpclient"])
def library(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    if request.param == "upnpclient":
        (tmp_path / "sitecustomize.py").write_text("import sys; sys.modules['miniupnpc'] = None")
        monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=":")


@pytest.fixture
def world() -> Iterator[NatWorld]:
    if reason := why_not():
        pytest.skip(f"NAT IS NOT TESTED: {reason}")
    world = NatWorld()
    try:
        yield world
    finally:
        world.close()


async def test_a_port_is_opened_announced_restored_after_a_reboot_and_closed(world: NatWorld, tmp_path: Path) -> None:
    world.public("public", "11.0.0.3")
    world.home("home", "11.0.0.10", "10.1.0")
    async with peers(world, home=("home", "0.0.0.0", HOME, False), far=("public", "0.0.0.0", PUBLIC, False)) as found:
        home = found["home"]
        far = found["far"]
        with miniupnpd(world, tmp_path):
            assert (await home("forward")).startswith("the router forwards 11.0.0.10:4001 to this machine")
            address = (await home("addresses"))[0]
            assert address.startswith("/ip4/11.0.0.10/tcp/4001/")
            await far("learn", HOME, [address])
            assert await far("ask", HOME) and await far("links", HOME) == ["direct"]
        await home.until("addresses", lambda addresses: address not in addresses)
        with miniupnpd(world, tmp_path):
            await home.until("addresses", lambda addresses: address in addresses)
            assert is_forwarded(world)
            await home("stop_forwarding")
            assert not is_forwarded(world)


async def test_a_carriers_nat_is_recognised(world: NatWorld, tmp_path: Path) -> None:
    world.home("home", "100.64.0.10", "10.1.0")
    async with peers(world, home=("home", "0.0.0.0", HOME, False)) as found:
        with miniupnpd(world, tmp_path):
            assert "behind a carrier's NAT" in await found["home"]("forward")
            assert not is_forwarded(world)
