"""Runs `cyxnode export` in the background, one export at a time. A restarted gateway repeats the unfinished ones."""

from __future__ import annotations

import json
import secrets
import shutil
import sys
import tarfile
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Annotated, Literal

import msgspec
import trio
from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from ....common.command_failure import logged_failure
from ....extensions.serving.export.export import DTYPES, GGUF_TYPES
from ....prepare.finetuning.adapter_files import write_files
from ....protocol.causes import cause_of, cause_of_exit
from ....protocol.errors import LocalError
from ....protocol.problems import Problem
from ....protocol.units import JobId
from ....scheduler.wire.supervision import supervised
from ...files.record_store import RecordStore
from .outputs import Output

WEIGHT_TYPES = {"gguf": GGUF_TYPES, "merged": DTYPES}
_CHUNK_BYTES = 1 << 20


class ExportFields(msgspec.Struct, frozen=True, kw_only=True):
    """`weight_type` is the command's `--quantize` or `--dtype`. Without `step`, the run's result is exported."""

    format: Literal["merged", "gguf"] = "merged"
    weight_type: str = ""
    base: Annotated[str, msgspec.Meta(max_length=4_096, pattern=r"^[^\x00]*$")] = ""
    step: Annotated[int, msgspec.Meta(ge=1)] | None = None


class ExportReport(msgspec.Struct, frozen=True, kw_only=True):
    """What `cyxnode export --json` has printed."""

    path: str
    modelfile: str | None
    ollama_command: str | None
    weight_type: str | UnsetType | None = UNSET
    update_kept: float | UnsetType | None = UNSET
    rounding_noise: float | UnsetType | None = UNSET
    notes: list[str] | UnsetType = UNSET


class Export(msgspec.Struct, frozen=True, kw_only=True):
    id: str
    created_at: int
    run: str
    name: str  # of its folder or GGUF file, without the suffix
    options: ExportFields
    status: Literal["queued", "running", "completed", "failed"] = "queued"
    error: str = ""
    fix: str | UnsetType = UNSET
    bytes: int = 0
    report: ExportReport | None = None


class Exporter:
    """Keeps each export in a folder of its own below `folder`, until it is removed."""

    def __init__(self, folder: Path, nursery: trio.Nursery) -> None:
        self.records = RecordStore(folder.absolute(), Export, "export_id", has_quota=False)
        self._nursery = nursery
        self._turn = trio.StrictFIFOLock()
        self._tasks: dict[str, tuple[trio.CancelScope, trio.Event]] = {}

    def resume(self) -> None:
        for export in reversed(self.records.all()):
            if export.status in ("queued", "running"):
                self._start(export)

    async def add(self, run: str, name: str, adapter: Output, options: ExportFields) -> Export:
        """Copy the adapter and queue its export. Raises LocalError."""
        if options.weight_type not in ("", *WEIGHT_TYPES[options.format]):
            fix = f"give one of {', '.join(WEIGHT_TYPES[options.format])}"
            raise LocalError(f"does not apply to the format {options.format}", field="weight_type", fix=fix)
        export_id = f"export-{secrets.token_hex(12)}"
        export = Export(id=export_id, created_at=int(time.time()), run=run, name=name, options=options)
        files = await trio.to_thread.run_sync(adapter.adapter_files)
        self.records.add(export)
        try:
            await trio.to_thread.run_sync(write_files, files, self._folder(export) / "adapter")
        except OSError as error:
            await self.remove(export.id)
            raise LocalError(cause_of(error), field="home", fix="free some disk space") from None
        self._start(export)
        return export

    async def remove(self, export_id: str) -> None:
        """Stop an export if it is running, and delete its files."""
        if export_id in self._tasks:
            scope, ended = self._tasks[export_id]
            scope.cancel()
            await ended.wait()
        self.records.remove(export_id)
        await _delete(self.records.folder / export_id)

    def files(self, export: Export) -> dict[str, Path]:
        """Return the exported files by their relative paths."""
        folder = self._folder(export) / "model"
        return {path.relative_to(folder).as_posix(): path for path in sorted(folder.rglob("*")) if path.is_file()}

    def _folder(self, export: Export) -> Path:
        return self.records.folder / export.id

    def _start(self, export: Export) -> None:
        self._tasks[export.id] = trio.CancelScope(), trio.Event()
        self._nursery.start_soon(supervised, JobId(b""), self._run, export)

    async def _run(self, export: Export) -> None:
        scope, ended = self._tasks[export.id]
        try:
            with scope:
                async with self._turn:
                    self.records.put(replace(export, status="running"))
                    try:
                        export = await self._run_command(export)
                    except (OSError, json.JSONDecodeError, msgspec.ValidationError) as error:
                        export = replace(export, status="failed", error=cause_of(error))
                    if export.status == "failed":  # A killed process leaves its temporary files.
                        await _delete(self._folder(export))
                    self.records.put(export)
                    await _delete(self._folder(export) / "adapter")
        finally:
            del self._tasks[export.id]
            ended.set()

    async def _run_command(self, export: Export) -> Export:
        folder = self._folder(export)
        options = export.options
        is_gguf = options.format == "gguf"
        await _delete(folder / "model")
        await trio.Path(folder / "model").mkdir()
        flags = {
            "format": options.format,
            "output": folder / "model" / (f"{export.name}.gguf" if is_gguf else export.name),
            "quantize" if is_gguf else "dtype": options.weight_type,
            "base": options.base,
        }
        command = [sys.executable, "-P", "-m", "cyxnode.cli.main", "--log-format=json"]
        command += ["export", str(folder / "adapter"), "--json"]
        command += [f"--{name}={value}" for name, value in flags.items() if value]
        process = await trio.run_process(command, capture_stdout=True, capture_stderr=True, check=False)
        if process.returncode:
            failure = logged_failure(process.stderr) or Problem(cause_of_exit(process.returncode, process.stderr))
            return replace(export, status="failed", error=cause_of(failure.text), fix=failure.fix or UNSET)
        size = sum(path.stat().st_size for path in self.files(export).values())
        report = msgspec.convert(json.loads(process.stdout), ExportReport)
        return replace(export, status="completed", bytes=size, report=report)


def tar_chunks(files: dict[str, Path]) -> Iterator[bytes]:
    """Yield a tar archive piece by piece, so that a model needs neither memory nor a second copy on disk."""
    for name, path in files.items():
        header = tarfile.TarInfo(name)
        header.size = path.stat().st_size
        header.mtime = int(path.stat().st_mtime)
        yield header.tobuf()
        with path.open("rb") as file:
            yield from iter(partial(file.read, _CHUNK_BYTES), b"")
        yield bytes(-header.size % tarfile.BLOCKSIZE)
    yield bytes(2 * tarfile.BLOCKSIZE)


async def _delete(folder: Path) -> None:
    await trio.to_thread.run_sync(partial(shutil.rmtree, folder, ignore_errors=True))
