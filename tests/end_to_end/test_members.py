"""A removal on real processes. The removed home keeps trying with a transport that ignores the member list."""

import json
from contextlib import ExitStack, suppress

import pytest
import trio

from cyxnode.client.network.membership import joined_invite
from cyxnode.client.profile import load_key
from cyxnode.p2p.transport import Libp2pTransport
from cyxnode.protocol.contract.statements import FLOAT32
from cyxnode.protocol.envelope import codec
from cyxnode.protocol.envelope.gossip import presence_topic
from cyxnode.protocol.errors import CyxError
from cyxnode.protocol.messages.deal import DataRequest
from cyxnode.scheduler.wire.wire import DATA
from support.harness import patience
from support.network.sample_messages import CID
from support.network.transport_world import hearing
from support.processes.commands import LOGGED, cyxnode, eventually, in_process, ready_line, started

pytestmark = pytest.mark.long
CREATE = ("network", "create", "--name", "lab", "--host", "127.0.0.1", "--listen", "127.0.0.1")
UP = ("--yes", "--skip-checks", "--no-mdns", "--rate", "0.02", "--listen", "127.0.0.1:0", "--judge-only")


async def granted_services(transport, relay_address, provider_address):
    """Try the relay, and the provider's gossip and data service, until each answers or the provider hangs up."""
    services = set()
    messages = []

    async def reserve_relay():
        with suppress(CyxError):
            await transport._reaching.circuits.reserve(await transport.connect(relay_address))
            services.add("relay")

    async with transport.subscribe(presence_topic(FLOAT32), hearing(messages)), trio.open_nursery() as nursery:
        nursery.start_soon(reserve_relay)
        provider = await transport.connect(provider_address)
        with suppress(CyxError):
            stream = await transport.open_stream(provider, DATA)
            await stream.send(codec.encode(DataRequest(cid=CID, job=bytes(32), leaves=True)))
            if await stream.receive():
                services.add("data")
        await patience.until(lambda: messages or provider not in transport.connected())
    return services | ({"gossip"} if messages else set())


@pytest.mark.soak
def test_a_removed_home_is_cut_off_and_told_while_others_stay(tmp_path):
    with ExitStack() as stack:

        def start(name, *arguments):
            (home := tmp_path / name).mkdir(exist_ok=True)
            return stack.enter_context(started(home, *LOGGED, *arguments, "--json", log=tmp_path / f"{name}.log"))

        def run(name, *arguments):
            result = cyxnode(tmp_path / name, *arguments)
            assert result.returncode == 0, result.stderr
            return result.stdout

        invite = ready_line(start("founder", *CREATE, "--no-upnp", "--peer-port", "0", "--rpc-port", "0"))["invite"]
        provider = ready_line(start("attic", "up", invite, "--no-upnp", *UP))
        (tmp_path / "former").mkdir()
        run("former", "network", "join", invite)
        former_node = start("former", "bootstrap", "run", "--listen", "127.0.0.1:0", "--no-mdns")
        ready_line(former_node)
        addresses = joined_invite(tmp_path / "former").bootstrap[0], provider["addresses"][0]

        async def remove_while_connected():
            async with Libp2pTransport(load_key(tmp_path / "former" / "home.json")).run() as transport:
                assert await granted_services(transport, *addresses) == {"relay", "gossip", "data"}
                await trio.to_thread.run_sync(run, "founder", "network", "remove", "former")
                await patience.until(lambda: not transport.connected())
                assert await granted_services(transport, *addresses) == set()

        trio.run(remove_while_connected)
        assert former_node.wait(patience.HANG_S) == 2
        assert "removed" in (tmp_path / "former.log").read_text().splitlines()[-1]

        def check_members():
            status = in_process(tmp_path / "attic", "network", "status", "--json")
            assert status.returncode == 0, status.stderr
            members = json.loads(status.stdout)["members"]
            assert [(member["node"], member["state"]) for member in members] == [(provider["node"], "online")]

        eventually(check_members)
