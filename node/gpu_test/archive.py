"""Writes the archive of a GPU test, and unpacks the recorded steps of one that may come from anybody."""

from __future__ import annotations

import shutil
import zlib
from pathlib import Path
from zipfile import BadZipFile, ZipFile

from ...common.files import atomic_file
from ...protocol.errors import LocalError, file_errors

ORDER_FILE = "job.order"
RECORDED_STEPS = 3  # Half of an adapter has no gradient in the first step.


def step_files(step: int) -> tuple[str, str, str]:
    """Return the names of a step's gradient, its activation masks, and the training state after it."""
    return f"step-{step}.gradient", f"step-{step}.masks", f"step-{step}.state"


def write_archive(folder: Path, path: Path) -> None:
    """Replace `path` with a ZIP file of the folder's files. Nothing is compressed, since most of it is floats."""
    with (
        file_errors(f"cannot write {path}", field="archive", fix="choose another file"),
        atomic_file(path) as output,
        ZipFile(output, "w") as archive,
    ):
        for file in sorted(folder.iterdir()):
            archive.write(file, file.name)


def unpack_steps(path: Path, folder: Path) -> None:
    """Extract the order and the steps, and no file of any other name. Raises LocalError."""
    names = [ORDER_FILE, *(name for step in range(RECORDED_STEPS) for name in step_files(step))]
    try:
        with ZipFile(path) as archive:
            members = [member for member in archive.infolist() if member.filename in names]
            if sum(member.file_size for member in members) > shutil.disk_usage(folder).free // 2:
                raise LocalError(f"{path} is too large to unpack", field="archive", fix="free some disk space")
            archive.extractall(folder, members)
    except (OSError, BadZipFile, EOFError, RuntimeError, zlib.error) as error:
        raise LocalError(f"{path} cannot be read: {error}", field="archive", fix="copy it again") from None
    if not (folder / step_files(0)[0]).exists():
        raise LocalError(f"{path} has no recorded steps", field="archive", fix="see its summary.txt for the cause")
