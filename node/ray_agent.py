"""`python -m cyxnode.node.ray_agent CYXNODE TORCH PLAN`: what a Ray actor starts on a machine of the cluster.

It opens and measures the machine's slots as a node would, writes one byte to its standard input (the actor's socket),
and serves the node. If the machine cannot be used, the last line of its standard error says why.
"""

from __future__ import annotations

import fcntl
import importlib.metadata
import os
import shutil
import socket
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import cache
from hashlib import sha256
from pathlib import Path

import msgspec
import trio

from .. import __version__
from ..executor.device.determinism import CpuSettings
from ..executor.local_slots import SlotPlan, open_local_slots
from ..executor.ray_cluster.agent import MachineAgent
from ..executor.ray_cluster.blob_cache import BlobCache
from ..executor.ray_cluster.channel import wait_for_hangup
from ..executor.worker.runner import ProcessRunner
from ..protocol.errors import CyxError, DeviceFailed, LocalError, TransientError
from ..scheduler.wire.supervision import plain_nursery
from .qualification import measure_slot, qualify_gpus

MEASURING_WAIT_S = 20.0  # a busy machine takes longer, and reports its throughput later


def agent_arguments(plan: SlotPlan) -> tuple[str, ...]:
    """For Python on a machine. The agent chooses the plan's `scratch` itself."""
    encoded = msgspec.json.encode(replace(plan, scratch=None)).decode()
    return "-P", "-m", "cyxnode.node.ray_agent", *versions(), encoded


@cache
def versions() -> tuple[str, str]:
    """Of cyxnode, with a digest of the code that computes, since two checkouts share a version number; and of torch
    without its build, since a node on a CPU may have machines with GPUs."""
    root = Path(__file__).resolve().parents[1]
    digest = sha256()
    for file in sorted(file for package in ("executor", "protocol") for file in (root / package).rglob("*.py")):
        digest.update(file.read_bytes())
    return f"{__version__} (source {digest.hexdigest()[:8]})", importlib.metadata.version("torch").partition("+")[0]


def main(cyxnode: str, torch: str, encoded_plan: str, *_: str) -> None:
    for package, theirs, ours in zip(("cyxnode", "torch"), (cyxnode, torch), versions(), strict=True):
        if theirs != ours:
            sys.exit(f"it has {package} {ours}, and the node has {theirs} (fix: install the same version on both)")
    if os.fork():  # Ray kills the children of an actor that ends, and this process has to clean up first
        os._exit(0)
    try:
        home = _private_folder()
        # a copy: the actor reads our last line once standard input is closed
        with socket.socket(fileno=os.dup(0)) as control, _run_folder(home) as folder:
            trio.run(_serve, control, msgspec.json.decode(encoded_plan, type=SlotPlan), home, folder)
    except (CyxError, OSError) as error:
        print(error, file=sys.stderr)
        sys.exit(1)


async def _serve(control: socket.socket, plan: SlotPlan, home: Path, folder: Path) -> None:
    async def end_with_actor() -> None:
        await wait_for_hangup(control.fileno())
        nursery.cancel_scope.cancel()

    scratch = folder / "scratch"
    arithmetic = CpuSettings(plan.instructions, plan.threads or 1)
    async with plain_nursery() as nursery:
        nursery.start_soon(end_with_actor)
        async with open_local_slots(replace(plan, scratch=scratch)) as (slots, runners):
            await qualify_gpus(runners, arithmetic, home, print)
            if runners[0].slot.kind == "cpu":
                measured = trio.Event()
                nursery.start_soon(_measure_cpu, runners, arithmetic, measured)
                with trio.move_on_after(MEASURING_WAIT_S):
                    await measured.wait()
            control.send(b"r")
            await MachineAgent(slots, scratch, BlobCache(folder / "blobs", plan.scratch_bytes)).serve(control)
        nursery.cancel_scope.cancel()


async def _measure_cpu(runners: list[ProcessRunner], arithmetic: CpuSettings, done: trio.Event) -> None:
    """The slots are alike, so one stands for all. Without a figure the node bids by what its jobs show."""
    with suppress(DeviceFailed, TransientError):
        figures = await measure_slot(runners[0].slot, arithmetic)
        for runner in runners:
            runner.capacity.mflop_per_s = figures
    done.set()


def _private_folder() -> Path:
    """Not in /tmp, which is often RAM, nor in the user's home, which machines of a cluster often share."""
    home = Path(os.environ.get("TMPDIR") or "/var/tmp") / f"cyxnode-ray-{os.getuid()}"
    home.mkdir(mode=0o700, exist_ok=True)
    found = home.lstat()
    if found.st_uid != os.getuid() or found.st_mode & 0o077:
        raise LocalError(f"{home} is not private to Ray's user", fix="remove it, or start Ray with another TMPDIR")
    return home


@contextmanager
def _run_folder(home: Path) -> Iterator[Path]:
    """For this process's checkpoints and blobs. Those of agents that were killed are deleted here."""
    with _locked(home):
        for other in home.glob("run-*"):
            with suppress(OSError), _locked(other, fcntl.LOCK_NB):
                shutil.rmtree(other)
        folder = Path(tempfile.mkdtemp(prefix="run-", dir=home))
        fcntl.flock(os.open(folder, os.O_RDONLY), fcntl.LOCK_EX)  # until this process ends
    try:
        yield folder
    finally:
        shutil.rmtree(folder, ignore_errors=True)


@contextmanager
def _locked(folder: Path, flags: int = 0) -> Iterator[None]:
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | flags)
        yield
    finally:
        os.close(descriptor)


if __name__ == "__main__":
    main(*sys.argv[1:])
