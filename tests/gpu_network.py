"""A local network of real processes whose only worker computes on the mock GPU, for tests that are marked `gpu`."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

import cyxnode
from cyxnode.client.local.context import LocalNetwork

WORKER = "node1"
"""Its name in `LocalNetwork.nodes`; its log is WORKER.log in `LocalNetwork.home`."""


@contextmanager
def gpu_network(*worker_options: str) -> Iterator[LocalNetwork]:
    """`cyxnode.local_network` with a worker on `cuda:0`, and three jurors with the CPU build of `.venv`."""
    start = subprocess.Popen

    def start_in_role(command, **options):
        if WORKER in command:
            return start([*command, "--device", "cuda", *worker_options], **options)
        role = ["--device", "cpu", "--judge-only"] if "--stake" in command else []
        return start([Path(sys.prefix, "bin", "python"), *command[1:], *role], **options)

    network = cyxnode.local_network(nodes=4)
    with patch("cyxnode.client.local.processes.subprocess", wraps=subprocess) as patched:
        patched.configure_mock(Popen=start_in_role, PIPE=subprocess.PIPE, TimeoutExpired=subprocess.TimeoutExpired)
        network.start()
    try:
        yield network
    finally:
        network.stop()
