"""The agent process that a Ray actor starts on a cluster machine, with the arguments CYXNODE TORCH PLAN.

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

from ... import __version__
from ...executor.device.determinism import CpuSettings, choose_instructions
from ...executor.local_slots import SlotPlan, open_local_slots
from ...executor.sandbox.runner import ProcessRunner
from ...node.qualification import measure_slot, qualify_gpus
from ...protocol.errors import CyxError, DeviceFailed, LocalError, TransientError
from ...scheduler.wire.supervision import plain_nursery
from .agent import MachineAgent
from .blob_cache import BlobCache
from .channel import wait_for_hangup

MEASURING_WAIT_S = 20.0  # a busy machine takes longer, and reports its throughput later


def agent_arguments(plan: SlotPlan) -> tuple[str, ...]:
    """Return the Python arguments that start an agent with `plan`. The agent chooses `scratch` itself."""
    encoded = msgspec.json.encode(replace(plan, scratch=None)).decode()
    return "-P", "-m", "cyxnode.extensions.ray.agent_process", *versions(), encoded


@cache
def versions() -> tuple[str, str]:
    """Return the versions of cyxnode and torch, which must match between the node and its machines.

    The cyxnode version includes a digest of the computing code, because different checkouts share a version number. The
    torch version omits the build, because a CPU node may have GPU machines.
    """
    root = Path(__file__).resolve().parents[2]
    digest = sha256()
    packages = ("executor", "extensions/ray", "protocol")
    for file in sorted(file for package in packages for file in (root / package).rglob("*.py")):
        digest.update(file.read_bytes())
    return f"{__version__} (source {digest.hexdigest()[:8]})", importlib.metadata.version("torch").partition("+")[0]


def main(cyxnode: str, torch: str, encoded_plan: str, *_: str) -> None:
    for package, required, installed in zip(("cyxnode", "torch"), (cyxnode, torch), versions(), strict=True):
        if required != installed:
            sys.exit(
                f"it has {package} {installed}, and the node has {required} (fix: install the same version on both)"
            )
    if os.fork():  # Ray kills the children of an actor that ends, and this process has to clean up first
        os._exit(0)
    try:
        home = _private_folder()
        # Use a duplicate, because the actor reads our last error line as soon as standard input is closed.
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
    cpu_settings = CpuSettings(choose_instructions(plan.instructions), plan.threads or 1)
    async with plain_nursery() as nursery:
        nursery.start_soon(end_with_actor)
        async with open_local_slots(replace(plan, scratch=scratch)) as (slots, runners):
            await qualify_gpus(runners, cpu_settings, home, print)
            if runners[0].slot.kind == "cpu":
                measured = trio.Event()
                nursery.start_soon(_measure_cpu, runners, cpu_settings, measured)
                with trio.move_on_after(MEASURING_WAIT_S):
                    await measured.wait()
            control.send(b"r")
            await MachineAgent(slots, scratch, BlobCache(folder / "blobs", plan.scratch_bytes)).serve(control)
        nursery.cancel_scope.cancel()


async def _measure_cpu(runners: list[ProcessRunner], cpu_settings: CpuSettings, done: trio.Event) -> None:
    """Measure one CPU slot and apply the result to all, since they are identical.

    If that fails, the node learns the throughput from its jobs.
    """
    with suppress(DeviceFailed, TransientError):
        throughputs = await measure_slot(runners[0].slot, cpu_settings)
        for runner in runners:
            runner.capacity.mflop_per_s = throughputs
    done.set()


def _private_folder() -> Path:
    """Return a private working folder.

    It is by default neither in /tmp, which is often in RAM, nor in the user's home, which the machines of a cluster
    often share.
    """
    home = Path(os.environ.get("TMPDIR") or "/var/tmp") / f"cyxnode-ray-{os.getuid()}"
    home.mkdir(mode=0o700, exist_ok=True)
    status = home.lstat()
    if status.st_uid != os.getuid() or status.st_mode & 0o077:
        raise LocalError(f"{home} is not private to Ray's user", fix="remove it, or start Ray with another TMPDIR")
    return home


@contextmanager
def _run_folder(home: Path) -> Iterator[Path]:
    """Yield a temporary folder for checkpoints and blobs, after deleting those that killed agents left behind."""
    with _locked(home):
        for old_folder in home.glob("run-*"):
            with suppress(OSError), _locked(old_folder, fcntl.LOCK_NB):
                shutil.rmtree(old_folder)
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
