"""Remembers that a node sells a GPU, so that it waits for a missing one and never sells its CPU at that price."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

import structlog
import trio

from ..common.files import write_atomically
from ..protocol.errors import ExecutionFailed, LocalError, causes, file_errors
from ..protocol.slots import DeviceSlot
from .process import NodeProcess

DEVICE_FILE = "device"  # in the identity's folder; holds "cuda" or "cpu"
CHECKED_FOLDER = "gpu-checked"  # an empty file for each precision, hardware and version that has passed
WAY_OUT = (
    "run `cyxnode doctor --gpu`; if the GPU is gone for good, run `cyxnode down` and then `cyxnode up --device cpu`"
)
RETRY_S = (5.0, 300.0)  # initial and maximum delay between starts, each of which may load PyTorch
T = TypeVar("T")
log = structlog.get_logger()


class GpuMissing(LocalError):
    """The GPU that the node had at its last start cannot be used now."""

    def __init__(self, cause: str) -> None:
        super().__init__(f"waiting for the GPU: {cause}", field="device", fix=WAY_OUT)


@contextmanager
def gpu_required() -> Iterator[None]:
    """Turn the errors of an unusable device into GpuMissing. Errors in the settings stay as they are."""
    try:
        yield
    except ExecutionFailed as error:
        raise GpuMissing(str(error)) from None
    except LocalError as error:
        if error.field != "device":
            raise
        raise GpuMissing(error.message) from None


@dataclass(frozen=True, slots=True)
class DeviceRecord:
    """The kind of device with which the identity in `folder` last started."""

    folder: Path

    @property
    def kind(self) -> str:
        """The kind is "cuda", "cpu", or empty if it is unknown. Earlier releases left only the GPU's check behind."""
        try:
            return (self.folder / DEVICE_FILE).read_text(errors="replace").strip()
        except OSError:
            return "cuda" if (self.folder / CHECKED_FOLDER).is_dir() else ""

    def save(self, slots: Sequence[DeviceSlot]) -> None:
        kind = "cuda" if has_gpu(slots) else "cpu"
        if kind == self.kind:
            return
        with file_errors(self.folder / DEVICE_FILE, field="home", fix="free some disk space"):
            write_atomically(self.folder / DEVICE_FILE, kind.encode())


def has_gpu(slots: Sequence[DeviceSlot]) -> bool:
    return any(slot.kind == "cuda" and not slot.failure for slot in slots)


async def start_with_gpu(start: Callable[[], Awaitable[T]], process: NodeProcess, stop: trio.Event) -> T | None:
    """Call `start` until it no longer raises GpuMissing, and return its result, or None if `stop` is set first."""
    delay_s, max_delay_s = RETRY_S
    last_message = ""
    while True:
        try:
            return await start()
        except* GpuMissing as group:
            message = next(error.message for error in causes(group) if isinstance(error, GpuMissing))
        if message != last_message:
            log.warning(message, fix=WAY_OUT)
            process.enter("starting", {"gpu_missing": message})
            last_message = message
        with trio.move_on_after(delay_s):
            await stop.wait()
            return None
        delay_s = min(2 * delay_s, max_delay_s)
