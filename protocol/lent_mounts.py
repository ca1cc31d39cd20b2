"""The names of the folders that a node's owner lends, and the places at which a script's order asks for them."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import permutations
from typing import Annotated

from msgspec import Meta, Struct

from .limits import lending as limits
from .script_text import FilePath, path_problem

LENT_ROOT = "/lent"  # in the sandbox
NAME_PATTERN = rf"^[A-Za-z0-9][A-Za-z0-9._-]{{0,{limits.NAME_MAX_CHARS - 1}}}\Z"
FolderName = Annotated[str, Meta(max_length=limits.NAME_MAX_CHARS, pattern=NAME_PATTERN)]


class LentMount(Struct, frozen=True, forbid_unknown_fields=True):
    """A lent folder that a script's order asks for."""

    name: FolderName
    path: FilePath = ""  # where the script sees it, relative to the top of the upload; empty for /lent/NAME

    def __post_init__(self) -> None:
        if self.path and (problem := path_problem(self.path)):
            raise ValueError(f"the path {self.path!r:.80} {problem}")

    @property
    def place(self) -> str:
        return self.path or f"{LENT_ROOT}/{self.name}"


LentMounts = Annotated[tuple[LentMount, ...], Meta(min_length=1, max_length=limits.FOLDERS_PER_JOB_MAX)]


def overlapping_path(mounts: Sequence[LentMount]) -> str:
    """Return a path at or below which a second folder would be shown, or an empty string."""
    paths = [mount.path for mount in mounts if mount.path]
    return next((outer for outer, inner in permutations(paths, 2) if f"{inner}/".startswith(f"{outer}/")), "")
