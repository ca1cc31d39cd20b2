"""Port forwarding by a real miniupnpd. The search for a router never leaves the network namespaces of the test.

It needs `miniupnpd` on PATH, from Debian's miniupnpd-nftables.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from installed_programs import installed_program
from nat_world import NatWorld, peers, why_not

pytestmark = [pytest.mark.long, pytest.mark.soak]
PUBLIC, HOME = 3, 4
CHAINS = """
add table inet upnp
add chain inet upnp opened
add chain inet upnp inward { type nat hook prerouting priority dstnat ; }
add chain inet upnp outward
insert rule ip filter forward ct status dnat accept
"""
CONFIG = """
ext_ifname=wan
listening_ip=lan
enable_natpmp=no
secure_mode=yes
uuid=00000000-0000-0000-0000-000000000001
upnp_table_name=upnp
upnp_nat_table_name=upnp
upnp_forward_chain=opened
upnp_nat_chain=inward
upnp_nat_postrouting_chain=outward
"""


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


@contextmanager
def miniupnpd(world: NatWorld, folder: Path) -> Iterator[None]:
    """On the home's router, without any mapping; entered once it listens."""
    program, config = installed_program("miniupnpd"), folder / "conf"
    config.write_text(CONFIG)
    subprocess.run(
        world.command("homer", "nft", "-f", "-"), input=f"{CHAINS}flush table inet upnp", text=True, check=True
    )
    command = world.command("homer", program, "-d", "-f", str(config), "-P", str(folder / "pid"))
    with subprocess.Popen(command, stderr=subprocess.PIPE) as daemon:
        try:
            assert any(b"HTTP listening" in line for line in daemon.stderr)
            yield
        finally:
            daemon.kill()
            (folder / "pid").unlink(missing_ok=True)


def is_forwarded(world: NatWorld) -> bool:
    return b"dport 4001" in subprocess.check_output(world.command("homer", "nft", "list", "table", "inet", "upnp"))


async def test_a_port_is_opened_announced_restored_after_a_reboot_and_closed(world: NatWorld, tmp_path: Path) -> None:
    world.public("public", "11.0.0.3")
    world.home("home", "11.0.0.10", "10.1.0")
    async with peers(world, home=("home", "0.0.0.0", HOME, False), far=("public", "0.0.0.0", PUBLIC, False)) as found:
        home, far = found["home"], found["far"]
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
