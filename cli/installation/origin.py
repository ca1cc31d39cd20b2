"""Reads and writes where cyxnode was installed from, which pip and uv record in `direct_url.json` (PEP 610)."""

from __future__ import annotations

import json
import re
from dataclasses import dataclass
from importlib import invalidate_caches, metadata
from pathlib import Path
from urllib.parse import urlsplit
from urllib.request import url2pathname

from ...common.files import write_output


@dataclass(frozen=True, slots=True)
class Origin:
    """A checkout, an archive or a git URL. `source` is its argument for pip."""

    source: str
    is_editable: bool = False

    @property
    def is_git_url(self) -> bool:
        return self.source.startswith("git+")

    @property
    def folder(self) -> Path | None:
        """The checkout, if the origin is one and still exists."""
        return Path(self.source) if Path(self.source, "pyproject.toml").is_file() else None


def read_origin() -> Origin | None:
    """Return the origin of the installed cyxnode, or None if there is no readable record."""
    try:
        record = json.loads(metadata.distribution("cyxnode").read_text("direct_url.json") or "")
        url = record["url"]
    except (metadata.PackageNotFoundError, ValueError, KeyError):
        return None
    if "vcs_info" in record:
        revision = record["vcs_info"].get("requested_revision")
        return Origin(f"git+{url}@{revision}" if revision else f"git+{url}")
    source = url2pathname(urlsplit(url).path) if url.startswith("file:") else url
    return Origin(source, record.get("dir_info", {}).get("editable", False))


def origin_record(origin: Origin, commit: str) -> dict[str, object]:
    """Return the contents of `direct_url.json`. Like pip's, it holds no password or token."""
    if "://" not in origin.source:
        return {"url": Path(origin.source).as_uri(), "dir_info" if origin.folder else "archive_info": {}}
    url = re.sub(r"^(https?://)[^/]*@", r"\1", origin.source.removeprefix("git+").partition("#")[0])
    if not origin.is_git_url:
        return {"url": url, "archive_info": {}}
    git = {"vcs": "git", "commit_id": commit}
    if "@" in urlsplit(url).path:
        url, _, git["requested_revision"] = url.rpartition("@")
    return {"url": url, "vcs_info": git}


def write_origin(origin: Origin, commit: str) -> None:
    """Record the true origin for the next update, in place of the temporary wheel that pip has installed."""
    invalidate_caches()
    for file in metadata.files("cyxnode") or ():
        path = Path(file.locate())
        if file.match("*.dist-info/direct_url.json"):
            write_output(path, json.dumps(origin_record(origin, commit)))
        elif file.match("*.dist-info/RECORD"):  # It has the hash of the former contents.
            write_output(path, re.sub(r"(/direct_url\.json),.*", r"\1,,", path.read_text("utf-8")))
