"""Measures what one of the two providers of a private network costs while there is no job.

The founder and both providers are real processes. The measured one has a network namespace of its own, so its traffic
is that of its interface, in both directions and with all headers. Disk writes and CPU time are the kernel's counts for
its process. Half an hour is measured after the start has settled, which includes one update of the earnings record.
Three such networks run side by side. Each figure is their median, and `_min` and `_max` give its range.
This needs `unshare`, `nsenter` and `ip`, and a temporary folder on a real disk.

Run nothing that takes much memory meanwhile: each change of the PC's free memory sends its records sooner.

A packet trace divides the idle traffic. Heartbeats and capability records take 14 MB a day, the renewal of the juror
registration 8, and the peer exchanges with the founder 9. Other reads of the chain take 4, and dial-backs and pings 2
each. Most of these detect a failure, which longer intervals would reveal later.
"""

from __future__ import annotations

import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import psutil

from support.processes.commands import started

SETTLING_S = 150
MEASURED_S = 1_800
NETWORKS = 3
DAY_S = 86_400
FOUNDER_HOST = "10.69.0.1"
PROVIDER_HOST = "10.69.0.2"


def measure() -> dict[str, float]:
    with ThreadPoolExecutor(NETWORKS) as pool:
        runs = list(pool.map(lambda _: _measure_one_network(), range(NETWORKS)))
    summaries = {"": statistics.median, "_min": min, "_max": max}
    return {
        name + suffix: summarize([run[name] for run in runs])
        for name in runs[0]
        for suffix, summarize in summaries.items()
    }


def _measure_one_network() -> dict[str, float]:
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)}
    command = ["unshare", "-rn", sys.executable, "-P", __file__]
    return json.loads(subprocess.run(command, env=environment, stdout=subprocess.PIPE, check=True).stdout)


def _measure_in_namespace() -> dict[str, float]:
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:

        def start(name: str, *arguments: str, prefix: Sequence[str] = ()) -> psutil.Process:
            home = Path(folder, name)
            home.mkdir()
            log = Path(folder, f"{name}.log")
            process = stack.enter_context(started(home, *arguments, "--json", log=log, prefix=prefix))
            if not process.stdout.readline():
                raise RuntimeError(log.read_text())
            return psutil.Process(process.pid)

        prefix = _add_namespace(stack)
        founder = start("founder", "network", "create", "--name", "lab", "--listen", FOUNDER_HOST)
        arguments = ("run", "--invite", f"{folder}/founder/network/lab.invite", "--threads", "1", "--listen")
        other = start("other", *arguments, f"{FOUNDER_HOST}:27200")
        provider = start("provider", *arguments, f"{PROVIDER_HOST}:27200", prefix=prefix)
        time.sleep(SETTLING_S)
        before = _counters(provider)
        time.sleep(MEASURED_S)
        if any(process.status() == psutil.STATUS_ZOMBIE for process in (founder, other, provider)):
            raise RuntimeError("a node has stopped")
        return {name: (value - before[name]) / MEASURED_S for name, value in _counters(provider).items()}


def _add_namespace(stack: ExitStack) -> list[str]:
    """Connect a second network namespace to this one, and return the prefix that runs a command in it."""
    command = ["unshare", "-n", "sh", "-c", "echo; exec cat"]
    holder = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
    holder.stdout.readline()
    prefix = ["nsenter", "-n", "-t", str(holder.pid)]
    subprocess.run(f"ip link add outer type veth peer name inner netns {holder.pid}".split(), check=True)
    for side, device, host in (([], "outer", FOUNDER_HOST), (prefix, "inner", PROVIDER_HOST)):
        script = f"address add {host}/24 dev {device}\nlink set {device} up\nlink set lo up\n"
        subprocess.run([*side, "ip", "-batch", "-"], input=script, text=True, check=True)
    return prefix


def _counters(process: psutil.Process) -> dict[str, float]:
    """Return running totals, scaled so that each one's increase per second is its figure."""
    traffic = psutil.net_io_counters(pernic=True)["outer"]
    cpu = process.cpu_times()
    return {
        "idle_mb_per_day": (traffic.bytes_sent + traffic.bytes_recv) * DAY_S / 1e6,
        "idle_written_mb_per_day": process.io_counters().write_bytes * DAY_S / 1e6,
        "idle_cpu_percent": 100 * (cpu.user + cpu.system),
        "idle_wakeups_per_s": process.num_ctx_switches().voluntary,
    }


if __name__ == "__main__":
    print(json.dumps(_measure_in_namespace()))
