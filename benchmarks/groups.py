"""Measures a group of friends, as real processes in network namespaces. It needs root, iproute2 and nftables.

commands: A founder who provides and a friend who buys, each behind a NAT. The founder's router forwards the network's
two ports and has no NAT loopback. Counts the commands from empty homes to trained weights; the target is 4.

move: The founder has one public address, a juror has another, and a worker and a buyer are behind NATs. The founder's
address is replaced while all but the buyer run. Measures the seconds until both nodes have stored the new address, and
until a job that the buyer orders then, from its outdated home, is settled. The target is 120 s.

off: The founder, four providers and a buyer each have a home behind a NAT. After a job that warms the nodes up, the
same job is timed twice: with all four, and right after the last job's worker has lost its link and been killed, so that
no connection is reset. The target is at most 60 s longer.

    .venv/bin/python benchmarks/groups.py [commands | move | off]

Each published figure comes from one run.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

from reporting.store import store_result

sys.path.insert(0, str(Path(__file__).parents[1] / "tests"))

from support.network.nat_world import NatWorld, why_not
from support.processes.commands import LOGGED, job_file, ready_line, started, until

COMMANDS_TARGET = 4
MOVE_TARGET_S = 120.0
OFF_TARGET_S = 60.0
COMMAND_TIMEOUT_S = 600.0


class Group:
    """Runs cyxnode on hosts in separate network namespaces, and records each command in `commands`."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self.folder = folder
        self._stack = stack
        self.commands = list[str]()
        self.world = stack.enter_context(closing(NatWorld()))
        self._job = str(job_file(folder, epochs="1"))
        self._servers: dict[str, subprocess.Popen[bytes]] = {}

    def serve(self, host: str, *arguments: str) -> dict[str, Any]:
        self._servers[host] = self._start(host, *arguments)
        return ready_line(self._servers[host])

    def create_network_behind_nat(self) -> str:
        """Create a network behind a router that forwards its ports, and return the invite's path."""
        self.world.home("founder", "11.0.0.10", "10.1.0")
        for port in (8899, 4001):
            self.world.forward("founder", port, "10.1.0")
        return str(self.serve("founder", "network", "create", "--host", "11.0.0.10")["invite"])

    def switch_off(self, host: str) -> None:
        """Stop a host as a power cut would, without closing its connections."""
        subprocess.run(self.world.command(host, "ip", "link", "set", "eth0", "down"), check=True)
        os.killpg(self._servers[host].pid, signal.SIGKILL)

    def run(self, host: str, *arguments: str) -> dict[str, Any]:
        process = self._start(host, *arguments)
        output, _ = process.communicate(timeout=COMMAND_TIMEOUT_S)
        if process.returncode:
            raise SystemExit(f"`cyxnode {' '.join(arguments)}` failed; the logs are in {self.folder / host}")
        return dict(json.loads(output.splitlines()[-1]))

    def train(self, host: str) -> tuple[float, dict[str, Any]]:
        """Run a job, and return the seconds until it is settled and its weights are saved, and its receipt."""
        start_s = time.monotonic()
        outcome = self.run(host, "submit", "train", self._job)
        if outcome["outcome"] != "completed" or not Path(outcome["weights"]).is_file():
            raise SystemExit(f"the job gave no weights: {outcome}")
        return round(time.monotonic() - start_s, 1), json.loads(Path(outcome["receipt"]).read_text())

    def _start(self, host: str, *arguments: str) -> subprocess.Popen[bytes]:
        home = self.folder / host
        home.mkdir(exist_ok=True)
        self.commands.append(f"{host}: cyxnode {' '.join(arguments)}".replace(f"{self.folder}/", ""))
        log = home / f"{len(self.commands)}-{arguments[0]}.log"
        prefix = self.world.command(host)
        return self._stack.enter_context(started(home, *LOGGED, *arguments, "--json", log=log, prefix=prefix))


def count_commands(group: Group) -> dict[str, Any]:
    group.world.home("friend", "11.0.0.11", "10.2.0")
    invite = group.create_network_behind_nat()
    group.serve("founder", "up", "--yes")
    group.run("friend", "network", "join", invite)
    job_s, _ = group.train("friend")
    return {"commands": group.commands, "job_s": job_s, "met": len(group.commands) <= COMMANDS_TARGET}


def time_move(group: Group) -> dict[str, Any]:
    world = group.world
    old = "11.0.0.1"
    new = "11.0.0.77"
    world.public("founder", old)
    world.public("juror", "11.0.0.2")
    world.home("worker", "11.0.0.10", "10.1.0")
    world.home("buyer", "11.0.0.11", "10.2.0")
    invite = group.serve("founder", "network", "create")["invite"]
    group.serve("juror", "up", invite, "--yes", "--judge-only", "--skip-checks")
    group.serve("worker", "up", invite, "--yes", "--skip-checks")
    group.run("buyer", "network", "join", invite)
    job_before_s, _ = group.train("buyer")

    start_s = time.monotonic()
    for change in (("del", f"{old}/24"), ("add", f"{new}/24")):
        subprocess.run(world.command("founder", "ip", "addr", *change, "dev", "eth0"), check=True)
    settings = [group.folder / host / "network.toml" for host in ("juror", "worker")]
    until(lambda: all(new in path.read_text() for path in settings), "both nodes have followed")
    followed_s = round(time.monotonic() - start_s, 1)
    group.train("buyer")
    settled_s = round(time.monotonic() - start_s, 1)
    return {
        "followed_s": followed_s,
        "settled_s": settled_s,
        "job_before_s": job_before_s,
        "met": settled_s <= MOVE_TARGET_S,
    }


def time_switch_off(group: Group) -> dict[str, Any]:
    invite = group.create_network_behind_nat()
    hosts = {}
    for number in range(2, 6):
        host = f"pc{number}"
        group.world.home(host, f"11.0.0.1{number}", f"10.{number}.0")
        hosts[group.serve(host, "up", invite, "--yes", "--skip-checks")["node"]] = host
    group.world.home("buyer", "11.0.0.16", "10.6.0")
    group.run("buyer", "network", "join", invite)
    warm_up_s, _ = group.train("buyer")
    before_s, before = group.train("buyer")
    group.switch_off(hosts[before["worker"]])
    after_s, after = group.train("buyer")
    return {
        "warm_up_s": warm_up_s,
        "job_before_s": before_s,
        "job_after_s": after_s,
        "longer_s": round(after_s - before_s, 1),
        "approvals": [len(receipt["verified_by"]) for receipt in (before, after)],
        "met": after_s - before_s <= OFF_TARGET_S and bool(after["verified_by"]),
    }


def main() -> int:
    figures = {"commands": count_commands, "move": time_move, "off": time_switch_off}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("figure", nargs="?", choices=figures, help="Measure only this one.")
    parser.add_argument("--keep", action="store_true", help="Keep the homes and logs.")
    options = parser.parse_args()
    if reason := why_not():
        raise SystemExit(reason)
    all_met = True
    for name in [options.figure] if options.figure else figures:
        folder = Path(tempfile.mkdtemp(prefix="cyxnode-bench-"))
        with ExitStack() as stack:
            result = figures[name](Group(folder, stack))
        print(json.dumps({"figure": name, **result, "load_average_1min": round(os.getloadavg()[0], 1)}, indent=1))
        store_result("groups", {name: result})
        all_met &= result["met"]
        if result["met"] and not options.keep:
            shutil.rmtree(folder)
        else:
            print(f"the logs are in {folder}", file=sys.stderr)
    return 0 if all_met else 1


if __name__ == "__main__":
    sys.exit(main())
