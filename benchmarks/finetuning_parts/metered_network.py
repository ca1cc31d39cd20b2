"""A local network of real processes on one thread each, with a meter of every node's CPU time."""

from __future__ import annotations

import os
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from unittest.mock import patch

import psutil

import cyxnode

MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
ENVIRONMENT = {"OMP_NUM_THREADS": "1", "CYXNODE_UPNP": "0", "PYTHONPATH": str(Path(__file__).parents[1])}
POLL_S = 0.2


def cpu_seconds(arguments: Sequence[str]) -> float:
    """Run Python with these arguments, and return the CPU time that it took."""
    process = subprocess.Popen([sys.executable, "-P", *arguments], env=os.environ | ENVIRONMENT, stdout=sys.stderr)
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    if process.returncode:
        raise subprocess.CalledProcessError(process.returncode, process.args)
    return usage.ru_utime + usage.ru_stime


class MeteredNetwork:
    """Counts the CPU time of each node together with its sandboxed processes, but not its idle-time speed test."""

    def __init__(self, home: Path, rpc: str, names: Sequence[str]) -> None:
        self.home = home
        self._rpc = rpc
        children = psutil.Process().children()
        self._nodes = {name: child for child in children for name in names if name in child.cmdline()}
        self._seconds: dict[tuple[str, int], float] = {}
        self._lock = threading.Lock()

    def read(self) -> Counter[str]:
        """Return the CPU seconds so far, by node name. A process that has ended counts with its last reading."""
        with self._lock:
            for name, node in self._nodes.items():
                for process in (node, *node.children(recursive=True)):
                    with suppress(psutil.Error):
                        if (command := process.cmdline()) and "cyxnode.node.hardware" not in command:
                            self._seconds[name, process.pid] = sum(process.cpu_times()[:2])
            totals: Counter[str] = Counter()
            for (name, _), seconds in self._seconds.items():
                totals[name] += seconds
            return totals

    def node_that_logged(self, event: str) -> str | None:
        """Return the name of a node whose log has this event, or None."""
        return next((name for name in self._nodes if f'"{event}"' in (self.home / f"{name}.log").read_text()), None)

    def finetune(self, data: Path, *options: str) -> float:
        """Run `cyxnode finetune` to its end, and return the buyer's CPU seconds."""
        network = ["--home", str(self.home), "--rpc", self._rpc, "--faucet", "--output", str(self.home / "adapter")]
        return cpu_seconds(["-m", "cyxnode.cli.main", "finetune", MODEL, str(data), *options, *network])


@contextmanager
def metered_network(nodes: int) -> Iterator[MeteredNetwork]:
    """Start a new network, whose nodes have no model yet, and wait until it is idle."""
    with patch.dict(os.environ, ENVIRONMENT), cyxnode.local_network(nodes) as local:
        network = MeteredNetwork(local.home, local.rpc, list(local.nodes))
        previous_s = 0.0
        while (total_s := network.read().total()) > previous_s + 0.3:
            previous_s = total_s
            time.sleep(3)
        stopped = threading.Event()

        def poll() -> None:
            while not stopped.wait(POLL_S):
                network.read()

        poller = threading.Thread(target=poll)
        poller.start()
        try:
            yield network
        finally:
            stopped.set()
            poller.join()
