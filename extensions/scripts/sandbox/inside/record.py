"""The record of a job's packages, with which a restart and a rerun get the same versions (`replay.py`).

It is a requirements file with a snapshot of each environment that the job has set up:

    # python 3.11.2
    # requirements 0f3a…    the hash of all that declares requirements (`declaration.py`)
    numpy==1.26.4
    -e .

Most jobs have one snapshot. A `uv run` or `uv sync` with other requirements adds one, and all but the last are
commented out, so that pip reads the last.
"""

from __future__ import annotations

import fcntl
from dataclasses import dataclass
from pathlib import Path

from . import ENVIRONMENT_RECORD, HOME, UPGRADE_RECORD
from .environment import say

_OWN = Path(HOME, ENVIRONMENT_RECORD)
_EARLIER = _OWN.with_name("earlier-record.txt")  # of the job that this one repeats
_USED = _OWN.with_name("used-record.txt")  # the snapshots that this job has set up so far
_TITLE = "# The packages of a script job. Paths begin at the top of its upload.\n"
_SUPERSEDED = "#> "
WITHOUT_LAYERS = "# installed without the node's packages"
WITH_NEAREST_FILE = "# with the requirements.txt that is nearest to the script"
SOURCE_OPTIONS = ("-i ", "--index-url", "--extra-index-url", "-f ", "--find-links", "--no-index")
ON_PATH = "# on Python's path: "


@dataclass(frozen=True, slots=True)
class Snapshot:
    """One environment: its Python's version, the hash of its requirements, and its lines for pip."""

    python: str
    digest: str
    lines: list[str]


def keep_earlier_record(text: str) -> None:
    _EARLIER.parent.mkdir(exist_ok=True)
    _EARLIER.write_text(text)


def is_upgrade() -> bool:
    """Return whether the job must not get the versions that earlier jobs have left in the cache."""
    return _EARLIER.is_file() and _EARLIER.read_text(errors="replace") == UPGRADE_RECORD


def first_snapshot() -> Snapshot | None:
    """Return what an earlier start of this job began with. Its script may have changed the requirements since."""
    return next(iter(_read(_USED)), None)


def find_snapshot(digest: str) -> Snapshot | None:
    """Return the snapshot of these requirements from this job or the one that it repeats. Says once if they are new."""
    own_snapshots = _read(_USED)
    earlier_snapshots = _read(_EARLIER)
    snapshot = next((each for each in (*own_snapshots, *earlier_snapshots) if each.digest == digest), None)
    earlier_digests = {each.digest for each in earlier_snapshots}
    if snapshot is None and earlier_digests and all(each.digest in earlier_digests for each in own_snapshots):
        say("The requirements have changed since the earlier job, so the packages' versions are chosen anew.")
    return snapshot


def add_snapshot(snapshot: Snapshot) -> None:
    """Add to the record. Until the requirements change, it keeps the snapshots that the job has not yet reached."""
    with _OWN.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        used = {each.digest: each for each in (*_read(_USED), snapshot)}
        earlier = {each.digest: each for each in _read(_EARLIER)}
        _write(_USED, list(used.values()))
        _write(_OWN, list((earlier | used if used.keys() <= earlier.keys() else used).values()))


def _write(path: Path, snapshots: list[Snapshot]) -> None:
    text = _TITLE
    for each in snapshots:
        prefix = "" if each is snapshots[-1] else _SUPERSEDED
        lines = (f"# python {each.python}", f"# requirements {each.digest}", *each.lines)
        text += "".join(f"{prefix}{line}\n" for line in lines)
    path.with_suffix(".new").write_text(text)
    path.with_suffix(".new").replace(path)


def _read(path: Path) -> list[Snapshot]:
    lines = path.read_text(errors="replace").splitlines() if path.is_file() else []
    text = "\n".join(line.removeprefix(_SUPERSEDED) for line in lines)
    sections = (section.splitlines() for section in f"\n{text}".split("\n# python ")[1:])
    return [Snapshot(each[0], each[1].removeprefix("# requirements "), each[2:]) for each in sections if len(each) > 1]
