"""Asks what a script job uses of its worker, and which files it has written."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import UNSET

from ....client.requester.script_results import StoredScript
from ....client.requester.script_views import FileList, GpuUsage, JobFile, JobUsage
from ....common.text import plain
from ....protocol.errors import LocalError
from ....protocol.limits.scripts import SYNCED_FILES_MAX
from ....protocol.limits.shared import MICRO
from ....protocol.messages.scripts import ListedFile, Listing
from ....protocol.scripts import is_selected, path_regex
from ....scheduler.wire.wire import Wire
from .output import ask_listing, ask_usage
from .sync import check_patterns


async def read_usage(wire: Wire, script: StoredScript) -> JobUsage | None:
    """Return a script's use of its worker, or None unless it is running. Raises TransientError or RemoteError."""
    if script.contract is None or script.job_log.ended:
        return None
    if (figures := await ask_usage(wire, *script.contract)) is UNSET:
        return None
    gpus = tuple(
        GpuUsage(
            plain(gpu.name),
            None if gpu.utilization_ppm is None else gpu.utilization_ppm / MICRO,
            gpu.vram_bytes,
            gpu.vram_total_bytes,
        )
        for gpu in figures.gpus
    )
    return JobUsage(figures.millicores / 1_000, figures.cores, figures.ram_bytes, figures.ram_limit_bytes, gpus)


def stored_files(script: StoredScript, patterns: Sequence[str]) -> FileList | None:
    """Return the files that match a pattern, or all, or None if only the job's worker knows them. Raises LocalError."""
    regex = path_regex(check_patterns(patterns or ("*",)))
    if script.job_log.is_deleted:
        raise LocalError("was deleted, and its files with it", field="job_id", fix="submit it again")
    if script.contract is None:
        return FileList((), script.job_log.ended, "")
    if (result := script.result()) is None:
        return None
    entries = (entry for entry in result.regular_files if is_selected(entry.path, regex))
    files = tuple(ListedFile(entry.path, entry.size, entry.modified_ns or 0) for entry in entries)
    return _file_list(Listing(script.contract[1], files, is_final=True, archive=result.archive))


async def read_files(wire: Wire, script: StoredScript, patterns: Sequence[str]) -> FileList:
    """Return the files that match a pattern, or all. Raises CyxError."""
    if (file_list := stored_files(script, patterns)) is not None:
        return file_list
    assert script.contract is not None
    return _file_list(await ask_listing(wire, *script.contract, tuple(patterns) or ("*",)))


def _file_list(listing: Listing) -> FileList:
    reasons = []
    if listing.is_cut_off:
        reasons.append(f"it has only the {SYNCED_FILES_MAX} files that were modified last, so give a narrower pattern")
    if listing.archive:
        reasons.append(plain(f"further files are packed in {listing.archive}"))
    files = (JobFile(file.path, file.size, file.modified_ns // 1_000_000 or None) for file in listing.files)
    return FileList(tuple(sorted(files, key=lambda file: file.path)), listing.is_final, "; ".join(reasons))
