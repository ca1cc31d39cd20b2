"""Downloads a dataset from IPFS into scratch space, at most once per process."""

from __future__ import annotations

import atexit
import csv
import json
import os
import re
import tempfile
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from ...executor.data import scratch
from ...executor.limits import DATASET_MAX_BYTES, IPFS_PARALLEL_REQUESTS
from ...protocol.errors import LocalError
from ..ipfs.download import DagReader, checked_name
from ..ipfs.uri import IpfsUri, parse_uri
from .archives import remove_copy

SNIFFED_BYTES = 256 * 1024
_MAGIC = {b"PAR1": ".parquet", b"PK\x03\x04": ".npz", b"\x93NUMPY": ".npy"}
_downloaded = dict[IpfsUri, Path]()


def download(uri: str, max_bytes: int = DATASET_MAX_BYTES) -> Path:
    """Return the path of a verified copy, which is deleted at process exit. Raises LocalError or TransientError."""
    parsed = parse_uri(uri)
    if parsed in _downloaded and _downloaded[parsed].exists():
        return _downloaded[parsed]
    folder = Path(tempfile.mkdtemp(prefix="cyxnode-ipfs-", dir=scratch.folder()))
    atexit.register(remove_copy, folder, os.getpid())
    try:
        _downloaded[parsed] = _fetch(parsed, folder, max_bytes)
    except LocalError as error:
        raise LocalError(error.message, field=uri if error.field == "ipfs" else error.field, fix=error.fix) from None
    except ValueError as error:
        raise LocalError(f"cannot be read: {error}", field=uri, fix="add the data again with `ipfs add`") from None
    except OSError as error:
        raise LocalError(
            f"cannot be stored: {error.strerror}", field=uri, fix="free disk space, or set TMPDIR"
        ) from None
    finally:
        if parsed not in _downloaded:
            remove_copy(folder, os.getpid())
    return _downloaded[parsed]


def _fetch(uri: IpfsUri, folder: Path, max_bytes: int) -> Path:
    from ..ipfs.servers import block_source

    server = block_source()
    target = folder / checked_name(os.fsencode(uri.name or "data"))
    with server.connect() as http, ThreadPoolExecutor(IPFS_PARALLEL_REQUESTS) as pool:
        reader = DagReader(partial(server.block, http), pool, max_bytes)
        reader.write(reader.resolve(uri.cid, uri.path), target)
    if target.is_dir() and len(children := list(target.iterdir())) == 1 and children[0].is_file():
        target = children[0]  # as `ipfs add --wrap-with-directory` makes it
    return target if target.is_dir() or target.suffix else target.rename(target.with_suffix(_suffix_of(target)))


def _suffix_of(path: Path) -> str:
    """Guess an unnamed file's extension from its content. Plain text is never guessed, since it could be a table."""
    with path.open("rb") as file:
        head = file.read(SNIFFED_BYTES)
    if detected_suffix := next((suffix for magic, suffix in _MAGIC.items() if head.startswith(magic)), None):
        return detected_suffix
    text = head.decode(json.detect_encoding(head), "replace")
    if re.match(r'\s*(\{\s*"|\[\s*[\[{])', text):
        return ".json" if text.lstrip()[0] == "[" else ".jsonl"
    lines = text.splitlines()[: -1 if len(head) == SNIFFED_BYTES else None]
    if any(_is_table(lines, delimiter) for delimiter in ",;\t|"):
        return ".csv"
    fix = "name it after the CID, as in ipfs://CID?filename=data.txt or ?filename=data.csv"
    raise LocalError("has no file name, and its format cannot be detected from its content", field="ipfs", fix=fix)


def _is_table(lines: list[str], delimiter: str) -> bool:
    try:
        widths = [len(row) for row in csv.reader(lines, delimiter=delimiter) if row][:20]
    except csv.Error:
        return False
    return len(widths) > 1 and min(widths) == max(widths) > 1
