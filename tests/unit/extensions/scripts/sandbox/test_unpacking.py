"""A job's folder is made from blobs that many small files share."""

import hashlib
import json
import random

import pytest

from cyxnode.extensions.scripts.sandbox.disk_room import size_on_disk
from cyxnode.extensions.scripts.sandbox.unpacking import INPUTS, unpack_files
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.errors import RemoteError
from cyxnode.protocol.scripts import FileEntry, Manifest

BLOB = random.Random(0).randbytes(3_000_000)
CID = cid_of(BLOB)


class CountingBlobs:
    reads = 0

    async def read(self, cid, start=0, count=None):
        self.reads += 1
        return BLOB[start : start + count] if cid == CID else None


async def test_files_get_their_ranges_from_few_reads(tmp_path):
    ranges = [(number * 997, number % 1_500) for number in range(2_900)] + [(0, 2_500_000), (5, 0), (5, 1_048_576)]
    entries = tuple(
        FileEntry(path=f"{number % 7}/{number}", cid=CID, offset=offset, size=size, modified_ns=10**18 + number)
        for number, (offset, size) in enumerate(ranges)
    )
    blobs = CountingBlobs()
    await unpack_files(tmp_path, Manifest(files=entries), blobs, None, ())
    inputs = json.loads((tmp_path / INPUTS).read_text())
    for entry in entries:
        path = tmp_path / "files" / entry.path
        content = BLOB[entry.offset : entry.offset + entry.size]
        assert (path.read_bytes(), path.stat().st_mtime_ns) == (content, entry.modified_ns)
        assert inputs[entry.path] == [entry.size, path.stat().st_ctime_ns, hashlib.sha256(content).hexdigest()]
    assert blobs.reads < 25


@pytest.mark.parametrize(
    ("path", "offset", "message"),
    [("a", len(BLOB) - 1, "lacks the file"), ("a" * 300, 0, "cannot be created"), ("a" * 300 + "/b", 0, "be created")],
)
async def test_an_impossible_file_is_the_buyers_fault(tmp_path, path, offset, message):
    manifest = Manifest(files=(FileEntry(path=path, cid=CID, offset=offset, size=2),))
    with pytest.raises(RemoteError, match=message):
        await unpack_files(tmp_path, manifest, CountingBlobs(), None, ())
    assert not (tmp_path / "files").exists()


def test_each_folder_counts_once_towards_the_size_on_disk():
    paths = ["top", "a/1", "a/2", "a/b/c/3", "a-b/4", "ab/c/5", "a/b/6", "a/bc/7"]
    files = [FileEntry(path=path, cid=CID, size=0) for path in paths]
    assert size_on_disk(files) == 4_096 * len({"a", "a/b", "a/b/c", "a-b", "ab", "ab/c", "a/bc"})
