"""Time from an invite to a new provider's first bid. The target is 60 s.

Set-up, which is not timed: `cyxnode network create`, three jurors, and a buyer that keeps announcing a job. The clock
then runs from the start of one process, `cyxnode up INVITE --yes` in an empty home, until that node logs a bid. That
includes Python's start, joining, the checks, the key, the faucet, measuring, the price, the stake and finding peers.

    .venv/bin/python benchmarks/first_bid.py
"""

from __future__ import annotations

import argparse
import json
import os
import platform
import shutil
import sys
import tempfile
import time
from contextlib import AsyncExitStack, suppress
from datetime import datetime
from pathlib import Path
from typing import Any

import trio

from cyxnode.cli.demo.examples import example_order
from cyxnode.cli.logs import configure_logs
from cyxnode.client.compose import Endpoints, open_client
from cyxnode.client.local.network import start_nodes
from cyxnode.client.local.processes import open_child
from cyxnode.client.network.invite import read_invite
from cyxnode.client.profile import identity, program_id
from cyxnode.client.requester.results import saver
from cyxnode.frontend.request import prepare_request
from cyxnode.protocol.errors import CyxError

TARGET_S = 60.0
GIVE_UP_S = 300.0
ONE_MACHINE = (
    *("--host", "127.0.0.1", "--listen", "127.0.0.1", "--rpc-port", "0", "--peer-port", "0"),
    *("--faucet-per-address", "5000", "--jurors-per-address", "8"),  # every member has the same IP address
)


def first_bid_unix_s(log: Path) -> float | None:
    """When the node logged its first bid."""
    lines = (line for line in log.read_text().splitlines() if line.startswith("{") and line.endswith("}"))
    bids = (record for record in map(json.loads, lines) if record["event"] == "bid")
    return next((datetime.fromisoformat(record["timestamp"]).timestamp() for record in bids), None)


async def measure(folder: Path) -> dict[str, Any]:
    operator, jurors, buyer, provider = homes = [folder / name for name in ("operator", "jurors", "buyer", "provider")]
    for home in homes:
        home.mkdir()
    wish = prepare_request(example_order())
    async with AsyncExitStack() as stack:
        network = open_child("network", ["network", "create", *ONE_MACHINE], operator, isolated=True)
        path = (await stack.enter_async_context(network)).facts["invite"]
        invite = read_invite(Path(path))
        await start_nodes(stack, jurors, {f"juror{n}": ["--invite", path, "--judge-only"] for n in range(3)})
        place = Endpoints(invite.rpc, program_id(invite.program), invite.bootstrap)
        client = open_client(*identity(buyer, "requester", None), place, lambda _: None, faucet=True)
        service = await stack.enter_async_context(client)

        async def keep_announcing() -> None:
            while True:
                with suppress(CyxError):
                    await service.submit(wish, str(buyer), saver(buyer))
                await trio.sleep(1)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(keep_announcing)
            began_s = time.time()
            async with open_child("up", ["up", path, "--yes"], provider, isolated=True) as node:
                ready_s = time.time()
                with trio.fail_after(GIVE_UP_S):
                    while (bid_s := first_bid_unix_s(node.log)) is None:  # noqa: ASYNC110 - it is a file
                        await trio.sleep(0.2)
                nursery.cancel_scope.cancel()
    return {
        "machine": f"{os.cpu_count()} cores, {platform.machine()}, Python {platform.python_version()}",
        "load_average_1min": round(os.getloadavg()[0], 1),
        "device": node.facts["device"],
        "rate_micro_per_s": node.facts["rate_micro_per_s"],
        "ready_s": round(ready_s - began_s, 1),
        "first_bid_s": round(bid_s - began_s, 1),
        "target_s": TARGET_S,
    }


def main() -> int:
    argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter).parse_args()
    configure_logs("error", "console")
    folder = Path(tempfile.mkdtemp(prefix="cyxnode-bench-"))
    found = trio.run(measure, folder)
    print(json.dumps(found, indent=1))
    if found["first_bid_s"] > TARGET_S:
        print(f"missed the target of {TARGET_S:g} s; the logs are in {folder}", file=sys.stderr)
        return 1
    shutil.rmtree(folder)
    return 0


if __name__ == "__main__":
    sys.exit(main())
