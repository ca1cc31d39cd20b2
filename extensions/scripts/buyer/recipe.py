"""What a script job was submitted with, so that `job rerun` can repeat or continue it. It never leaves the home."""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path, PurePosixPath

import msgspec

from ....protocol import stored
from ....protocol.errors import LocalError
from ....protocol.units import JobId, NodeId
from ....scheduler.buyer.log.commands import read_command
from ....scheduler.buyer.log.job_log import JobLog
from ....scheduler.buyer.terms import JobTerms
from .ignoring import parse_patterns
from .place import is_personal
from .script_command import script_command


class Recipe(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of a `ScriptJob`, without its secrets' values. Paths are bytes, since they need not be text."""

    directory: bytes  # The other paths are relative to it.
    script: bytes
    args: tuple[str, ...] = ()
    folder: bytes | None = None
    include: tuple[str, ...] = ()
    exclude: tuple[str, ...] = ()
    lent: tuple[str, ...] = ()
    packages: tuple[str, ...] = ()
    variables: dict[str, str] = {}
    secret_names: tuple[str, ...] = ()
    secrets_file: bytes | None = None
    secret_env_file: bytes | None = None  # the file of variables, if it holds a secret
    timeout_s: int | None = None
    restart: bool = False
    vram: str | None = None
    gpus: int | None = None
    terms: JobTerms = JobTerms()
    environment: str = ""  # the record of packages that the job was sent with
    submitted_ns: int = 0
    upload: bytes = b""  # the absolute path of the uploaded folder; `read_recipe` adds it to a recipe of release 0.8.0
    start: str = ""  # the subfolder of the upload in which the job has started
    file_digests: bytes | None = None  # of the upload, as in `edits.py`. Without them, the files' times tell the edits.


@dataclass(frozen=True, slots=True)
class EarlierJob:
    """A job whose files another one starts with."""

    name: str
    worker: NodeId
    job: JobId
    submitted_ns: int
    file_digests: bytes | None


def read_recipe(job_log: JobLog) -> Recipe:
    """Return a script job's recipe. Raises LocalError if it has none."""
    record = read_command(job_log.journal, job_log.number)
    if record is not None and record.recipe and not job_log.is_deleted:
        recipe = stored.decode(record.recipe, Recipe, "a script's settings")
        return recipe if recipe.upload else _with_place(recipe, record.command)
    command = script_command(job_log)
    fix = f"in its folder, run: cyxnode submit script -- {command.line}" if command else "submit it again"
    cause = "its run was deleted" if job_log.is_deleted else "release 0.7.0 did not record its folder"
    raise LocalError(f"cannot be repeated, because {cause}", field="job_id", fix=fix)


def _with_place(recipe: Recipe, command: Sequence[str]) -> Recipe:
    """Complete a recipe of release 0.8.0. Its command names the script from the top, or begins with `env --chdir=`."""
    directory = Path(os.fsdecode(recipe.directory))
    words = command[: len(command) - len(recipe.args)]
    start = words[1].removeprefix("--chdir=") if words[0] == "env" and len(words) > 2 else ""
    if recipe.folder is not None:
        folder = (directory / os.fsdecode(recipe.folder)).resolve()
    else:
        folder = (directory / os.fsdecode(recipe.script)).parent.resolve()
        for _ in PurePosixPath(words[-1]).parent.parts:
            folder = folder.parent
    include = [str(folder / pattern) for pattern in recipe.include]  # They were read from the top of the upload.
    file = folder / "requirements.txt"
    if is_personal(folder) and file.is_file() and not parse_patterns(recipe.exclude, "exclude").match_file(file.name):
        include.append(str(file))  # That release sent it from there, too.
    return msgspec.structs.replace(recipe, upload=os.fsencode(folder), start=start, include=tuple(include))
