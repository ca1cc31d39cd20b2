"""A real Ray cluster of several raylets in a network namespace that has nothing but loopback.

Ray probes outside addresses by default, so it never runs elsewhere. Each raylet has a temporary folder of its own and
cannot see the folder named `hidden`: whatever its workers need has to come through Ray.
"""

from __future__ import annotations

import importlib.util
import os
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil

from support.processes.commands import running, until

NETWORK = "10.77.0"  # on the loopback device. Ray replaces 127.0.0.1 with an address of its own choice.
ADDRESS = f"{NETWORK}.1:6379"
UNSHARE = ["unshare", "--user", "--map-root-user", "--net"]
SET_UP = f"ip link set lo up && ip addr add {NETWORK}.1/24 dev lo"
NO_IDLE_WORKERS = {"RAY_enable_worker_prestart": "0", "RAY_prestart_worker_first_driver": "0"}


def why_not() -> str:
    """Why no cluster can be made here; empty when one can."""
    if importlib.util.find_spec("ray") is None:
        return "Ray is not installed: `make setup-programs` installs it"
    if missing := [tool for tool in ("unshare", "nsenter", "ip", "bwrap") if shutil.which(tool) is None]:
        return f"no {' and no '.join(missing)} here: apt install util-linux iproute2 bubblewrap"
    result = subprocess.run([*UNSHARE, "sh", "-c", SET_UP], capture_output=True, text=True)
    return f"no network namespace can be made here: {result.stderr.strip()}" if result.returncode else ""


class RayWorld:
    """`prefix` runs a command in the namespace, with the cluster's token. The head is machine 1."""

    def __init__(self, prefix: list[str], folder: Path, hidden: Path | None) -> None:
        self.prefix = prefix
        self.folder = folder
        self._hidden = hidden
        self.started = dict[int, subprocess.Popen[bytes]]()

    def start_head(self) -> None:
        """Start the head, which offers no CPUs."""
        without = "--num-cpus=0", "--include-dashboard=false", "--no-monitor"
        self._start(1, "--head", *without, f"--temp-dir={self.folder}/r")

    def start_machine(self, number: int, *options: str) -> None:
        """Start a raylet with one CPU and 4 GB, unless the options say otherwise."""
        self._start(number, f"--address={ADDRESS}", "--num-cpus=1", f"--memory={4 * 10**9}", *options)

    def raylet(self, number: int) -> psutil.Process:
        children = psutil.Process(self.started[number].pid).children()
        return next(child for child in children if child.name() == "raylet")

    def agent_processes(self, number: int) -> list[psutil.Process]:
        """The agent on a machine, and its workers."""
        found = []
        for one in psutil.process_iter(["cmdline"]):
            with suppress(psutil.Error):
                is_agent = "cyxnode.extensions.ray.agent_process" in (one.info["cmdline"] or ())
                if is_agent and one.environ().get("TMPDIR") == str(self.folder / str(number)):
                    found += [one, *one.children(recursive=True)]
        return found

    def stop(self, number: int) -> None:
        """Kill all of Ray on a machine."""
        process = self.started.pop(number)
        with suppress(psutil.Error):
            for child in psutil.Process(process.pid).children(recursive=True):
                with suppress(psutil.Error):
                    child.kill()
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()

    def _start(self, number: int, *options: str) -> None:
        own = self.folder / str(number)
        own.mkdir(exist_ok=True)
        ray = [sys.executable, "-m", "ray.scripts.scripts", "start", "--block", "--disable-usage-stats", "--num-gpus=0"]
        ray += [f"--node-ip-address={NETWORK}.{number}", f"--object-store-memory={150 * 10**6}"]
        ray += ["--include-log-monitor=false"]
        ray += [f"--min-worker-port={20_000 + 1_000 * number}", f"--max-worker-port={20_999 + 1_000 * number}"]
        hiding = ["unshare", "--mount", "sh", "-c", 'mount -t tmpfs none "$0" && exec "$@"', str(self._hidden)]
        log = own / "start.log"
        with log.open("wb") as sink:
            process = self.started[number] = subprocess.Popen(
                [*self.prefix, *(hiding if self._hidden else ()), *ray, *options],
                stdin=subprocess.DEVNULL,
                stdout=sink,
                stderr=sink,
                env=os.environ | NO_IDLE_WORKERS | {"TMPDIR": str(own), "PYTHONUNBUFFERED": "1"},
                start_new_session=True,
            )
        until(lambda: "Ray runtime started" in log.read_text() or process.poll() is not None, "Ray has started")
        assert process.poll() is None, log.read_text()


@contextmanager
def ray_world(hidden: Path | None = None) -> Iterator[RayWorld]:
    """A namespace without a cluster yet. All that was started in it through the world ends with the context."""
    holding = [*UNSHARE, "sh", "-c", f"{SET_UP} && echo && cat"]
    with (
        tempfile.TemporaryDirectory(prefix="cyx", dir="/tmp") as folder,  # short, since Ray puts sockets there
        subprocess.Popen(holding, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder,
    ):
        assert holder.stdout.readline(), "the namespace could not be made"
        token = Path(folder, "token")
        token.write_text(secrets.token_hex(32))
        prefix = ["nsenter", f"--target={holder.pid}", "--user", "--net", "--preserve-credentials", "env"]
        prefix += ["RAY_AUTH_MODE=token", f"RAY_AUTH_TOKEN_PATH={token}", "RAY_USAGE_STATS_ENABLED=0"]
        world = RayWorld(prefix, Path(folder), hidden)
        try:
            yield world
        finally:
            agents = [one for number in world.started for one in world.agent_processes(number)]
            for number in list(world.started):
                world.stop(number)
            until(lambda: not running(agents), "the agents have ended with their actors")
