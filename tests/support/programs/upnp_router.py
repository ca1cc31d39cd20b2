"""A real miniupnpd on the router of the `NatWorld` home that is named "home"."""

import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from support.network.nat_world import NatWorld
from support.programs.installed_programs import installed_program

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


@contextmanager
def miniupnpd(world: NatWorld, folder: Path) -> Iterator[None]:
    """Start the daemon without any mapping, and wait until it listens."""
    program = installed_program("miniupnpd")
    config = folder / "conf"
    config.write_text(CONFIG)
    subprocess.run(
        world.command("homer", "nft", "-f", "-"), input=f"{CHAINS}flush table inet upnp", text=True, check=True
    )
    command = world.command("homer", program, "-d", "-f", str(config), "-P", str(folder / "pid"))
    with subprocess.Popen(command, stderr=subprocess.PIPE) as daemon:
        try:
            assert any(b"HTTP listening" in line for line in daemon.stderr)
            threading.Thread(target=daemon.stderr.read).start()  # a full pipe would block the daemon
            yield
        finally:
            daemon.kill()
            (folder / "pid").unlink(missing_ok=True)


def is_forwarded(world: NatWorld, port: int = 4001) -> bool:
    return f"dport {port}".encode() in subprocess.check_output(
        world.command("homer", "nft", "list", "table", "inet", "upnp")
    )
