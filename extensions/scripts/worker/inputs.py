"""Reads what a script starts with: its buyer's upload, and the result of the job that it continues."""

from __future__ import annotations

from dataclasses import dataclass

from msgspec.structs import replace

from ....protocol.errors import RemoteError
from ....protocol.limits import scripts as limits
from ....protocol.order import ScriptOrder
from ....protocol.ports.machine import Blobs
from ....protocol.scripts import (
    Manifest,
    ScriptResult,
    UploadDetails,
    read_manifest,
    read_script_result,
    read_upload_details,
)

EARLIER_FILES_GONE = "this node no longer has all files of the job to continue; send your copy of them with --include"


@dataclass(frozen=True, slots=True)
class Upload:
    """An order's folder. A contract that began under release 0.7.0 has no `details`."""

    manifest: Manifest
    details: UploadDetails | None

    @property
    def edited_paths(self) -> frozenset[str]:
        """The files that differ from the continued job's upload. The buyer marks them by their times."""
        if self.details is None or self.details.continues is None:
            return frozenset()
        times = zip(self.manifest.files, self.details.modified_ns, strict=True)
        return frozenset(entry.path for entry, time_ns in times if time_ns > self.details.continues.submitted_ns)

    def beside(self, earlier: ScriptResult | None) -> Manifest:
        """Return the files with their times, without the unedited ones that an earlier job has written."""
        if self.details is None:
            return self.manifest
        written_paths = {entry.path for entry in earlier.files} if earlier else set()
        replaced_paths = written_paths - self.edited_paths
        return Manifest(
            files=tuple(
                replace(entry, modified_ns=modified_ns)
                for entry, modified_ns in zip(self.manifest.files, self.details.modified_ns, strict=True)
                if entry.path not in replaced_paths
            )
        )


async def read_upload(order: ScriptOrder, blobs: Blobs) -> Upload:
    """Return an order's folder. Raises RemoteError if it is invalid, or names other blobs."""
    manifest = read_manifest(await _read_list(order.manifest, blobs))
    named_cids = {entry.cid for entry in manifest.files}
    if not named_cids <= set(order.contents):
        raise RemoteError("the list of the job's files names data that was not uploaded")
    if not order.contents or order.contents[-1] in named_cids:
        return Upload(manifest, None)
    details = read_upload_details(await _read_list(order.contents[-1], blobs))
    if len(details.modified_ns) != len(manifest.files):
        raise RemoteError("the job has more or fewer modification times than files")
    return Upload(manifest, details)


async def read_earlier_result(cid: str, blobs: Blobs) -> ScriptResult | None:
    """Return the result that a job continues, or None without a `cid`. Raises RemoteError if it is gone."""
    if not cid:
        return None
    if (data := await blobs.read(cid)) is None:
        raise RemoteError(EARLIER_FILES_GONE)
    return read_script_result(data)


async def _read_list(cid: str, blobs: Blobs) -> bytes:
    if (blobs.size(cid) or 0) > limits.MANIFEST_MAX_BYTES or (data := await blobs.read(cid)) is None:
        raise RemoteError("the list of the job's files is too large, or no longer on this node")
    return data
