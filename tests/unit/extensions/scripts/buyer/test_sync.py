"""A reader that keeps a synchronised file open, as TensorBoard does, sees everything that the script adds to it."""

from hashlib import sha256

import pytest

from cyxnode.extensions.scripts.buyer import sync
from cyxnode.protocol.messages.scripts import FilePiece, ListedFile, Listing

JOB = bytes(32)
PATH = "runs/events.out.tfevents.1"


@pytest.fixture
def synchronise(tmp_path, monkeypatch):
    """Return a function that gives the worker's file a new content, and updates the local folder."""
    versions = []
    listings = []

    async def ask_listing(*_):
        return listings[-1]

    async def ask_file_piece(wire, worker, job, path, offset, *, wants_digest=False):
        content = versions[-1]
        return FilePiece(JOB, content[offset:], sha256(content[:offset]).digest() if wants_digest else b"")

    monkeypatch.setattr(sync, "ask_listing", ask_listing)
    monkeypatch.setattr(sync, "ask_file_piece", ask_file_piece)
    folder_sync = sync.FolderSync(None, bytes(32), JOB, tmp_path, sync.DEFAULT_PATTERNS)

    async def update(content, modified_ns=None, *, is_final=False):
        versions.append(content)
        file = ListedFile(PATH, len(content), modified_ns or len(versions))
        listings.append(Listing(JOB, (file,), is_final=is_final))
        await folder_sync.update()

    return update


@pytest.mark.parametrize("versions", [(b"", b"ab", b"abc"), (b"", b"", b"abc"), (b"a", b"a", b"abc")])
async def test_a_file_that_grows_stays_the_same_file_also_if_it_began_empty(synchronise, tmp_path, versions):
    await synchronise(versions[0])
    with (tmp_path / PATH).open("rb") as reader:
        for content in versions[1:]:
            await synchronise(content)
        assert reader.read() == b"abc"


@pytest.mark.parametrize("new_content", [b"", b"a", b"xyz", b"xbcd"])
async def test_a_file_that_was_rewritten_is_replaced(synchronise, tmp_path, new_content):
    await synchronise(b"abc")
    await synchronise(new_content)
    assert (tmp_path / PATH).read_bytes() == new_content


async def test_the_last_listing_finds_a_change_that_has_kept_the_size_and_the_time(synchronise, tmp_path):
    await synchronise(b"abc", modified_ns=1)
    await synchronise(b"xyz", modified_ns=1, is_final=True)
    assert (tmp_path / PATH).read_bytes() == b"xyz"


async def test_a_file_beyond_the_limit_for_appending_is_fetched_whole(synchronise, tmp_path, monkeypatch):
    monkeypatch.setattr(sync.limits, "APPENDED_FILE_MAX_BYTES", 2)
    await synchronise(b"abc")
    with (tmp_path / PATH).open("rb") as reader:
        await synchronise(b"abcd")
        assert (reader.read(), (tmp_path / PATH).read_bytes()) == (b"abc", b"abcd")
