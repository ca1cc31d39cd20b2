"""A node's process imports heavy modules only on first use."""

from __future__ import annotations

import json
import subprocess
import sys
from typing import Any

import pytest

from support.harness.patience import HANG_S

pytestmark = pytest.mark.slow
NODE = """
import json, sys, trio
import cyxnode.cli.main
cyxnode.cli.main.enable_postponing()
import cyxnode.cli.node.run, cyxnode.client.compose, cyxnode.scheduler.node, cyxnode.executor.sandbox.runner
import cyxnode.bootstrap.discovery, cyxnode.extensions.serving.provider.model_text
from cyxnode.p2p.patches.quiet import MODULES
from cyxnode.p2p.transport import Libp2pTransport
from cyxnode.protocol.envelope.identity import KeyPair

async def echo(_peer, payload):
    return payload

async def main():
    async with Libp2pTransport(KeyPair.generate()).run() as one, Libp2pTransport(KeyPair.generate()).run() as two:
        two.serve("/echo", echo)
        node = await one.connect(two.addresses()[0])
        assert await one.request(node, "/echo", b"x", timeout_s=120) == b"x"

trio.run(main)
unwanted = ("torch", "aioquic", "dns", "zeroconf", "Crypto", "httpx", "requests",
            "libp2p.transport.quic.connection", "websockets.asyncio.server",
            "libp2p.transport.websocket.transport", "libp2p.relay.circuit_v2.protocol")
loaded = [name for name in (*MODULES, *unwanted) if type(sys.modules.get(name)) is type(sys)
          and sys.modules[name].__spec__]
import libp2p, httpx
import libp2p.kad_dht, libp2p.relay.circuit_v2, libp2p.transport.websocket.transport
late = [libp2p.new_host, libp2p.kad_dht.KadDHT, libp2p.relay.circuit_v2.CircuitV2Protocol, libp2p.transport.TCP,
        httpx.Client]
try:
    libp2p.no_such_name
except AttributeError as error:
    missing = str(error)
print(json.dumps({"loaded": loaded, "late": [one.__module__ for one in late], "missing": missing}))
"""


GATEWAY = """
import json, sys
from pathlib import Path
from types import SimpleNamespace
import cyxnode.cli.main, cyxnode.gateway.app, cyxnode.gateway.server, cyxnode.client.compose
from cyxnode.gateway.cli.gateway.gateway import _local_models

assert _local_models(SimpleNamespace(places=[sys.executable], profile=SimpleNamespace(home=Path("/none"))))
print(json.dumps([name for name in ("torch", "numpy", "transformers") if name in sys.modules]))
"""


REPORT = """
import json, sys
modules = list(sys.modules.values())
values = [value for module in modules if type(module) is type(sys) for value in list(vars(module).values())]
print(json.dumps(sum(type(value).__module__ == "cyxnode.common.postponed" for value in modules + values)), flush=True)
"""
LIBRARIES = "import cyxnode.p2p.transport, cyxnode.ledger.client.http\n"
COMMAND = """
import contextlib, sys, cyxnode.cli.main
sys.argv = ["cyxnode", "--version"]
with contextlib.suppress(SystemExit):
    cyxnode.cli.main.main()
"""


def run(program: str) -> Any:
    done = subprocess.run(
        [sys.executable, "-W", "ignore", "-c", program], capture_output=True, text=True, timeout=HANG_S
    )
    assert done.returncode == 0, done.stderr[-2000:]
    return json.loads(done.stdout.splitlines()[-1])


def test_a_command_postpones_imports() -> None:
    assert run(COMMAND + LIBRARIES + REPORT) > 0


def test_nothing_is_postponed_in_a_users_program() -> None:
    assert run("from cyxnode import Client, local_network, train\n" + LIBRARIES + REPORT) == 0


def test_nothing_is_postponed_in_a_job_file(tmp_path) -> None:
    job_file = tmp_path / "job.py"
    job_file.write_text(REPORT + "import os; os._exit(0)")
    arguments = ["cyxnode", "submit", "train", str(job_file), "--dry-run", "--home", str(tmp_path)]
    assert run(COMMAND + LIBRARIES + f"sys.argv = {arguments}; cyxnode.cli.main.main()") == 0


def test_a_gateway_imports_no_compute_library() -> None:
    assert run(GATEWAY) == []


def test_a_node_loads_only_what_it_uses() -> None:
    found = run(NODE)
    assert found["loaded"] == []
    assert found["late"][0] == "libp2p" and found["late"][1] == "libp2p.kad_dht.kad_dht"
    assert "no_such_name" in found["missing"]


def test_logging_does_not_load_rich() -> None:
    program = COMMAND.replace('"--version"', '"queue", "--help"')
    assert run(program + "print(int('rich.text' in sys.modules))") == 0
