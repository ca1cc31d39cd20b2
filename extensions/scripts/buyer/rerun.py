"""Builds the job that repeats or continues an earlier script."""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import chdir
from dataclasses import dataclass, replace
from pathlib import Path

from msgspec import UNSET

from ....client.requester.script_results import StoredScript
from ....common.text import plain
from ....protocol.errors import LocalError
from ....protocol.scripts import LACKS
from ....scheduler.buyer.terms import JobTerms
from ....scheduler.data.service import DataService
from .job import CheckedScript, ScriptJob, check_script
from .lent_paths import with_changes
from .output import fetch_script_result
from .place import Place
from .recipe import EarlierJob, Recipe
from .variables import read_variables


@dataclass(frozen=True, slots=True, kw_only=True)
class ScriptChanges:
    """How a rerun differs. Lists are added to those of the earlier job, and None keeps its setting."""

    words: Sequence[str] = ()
    include: Sequence[str] = ()
    exclude: Sequence[str] = ()
    lent: Sequence[str] = ()
    packages: Sequence[str] = ()
    env: Sequence[str] = ()
    secrets: Sequence[str] = ()
    timeout: str | None = None
    restart: bool | None = None
    vram: str | None = None
    gpus: int | None = None


def check_rerun(
    recipe: Recipe, changes: ScriptChanges, terms: JobTerms, home: Path, *, continues: bool = False
) -> CheckedScript:
    """Check a job again in the directory from which it was submitted, with today's files. Raises LocalError."""
    directory = os.fsdecode(recipe.directory)
    for folder in (directory, os.fsdecode(recipe.upload)):
        if not os.path.isdir(folder):
            fix = "restore it, or use cyxnode submit script where the project is now"
            raise LocalError(plain(f"was submitted in {folder}, which is gone"), field="job_id", fix=fix)
    home = home.absolute()
    with chdir(directory):
        job = _changed_job(recipe, changes)
        place = Place(Path(os.fsdecode(recipe.upload)), recipe.start)
        env_file = _path_of(recipe.secret_env_file)
        return check_script(job, terms, home, secret_env_file=env_file, place=place, continues=continues)


def _changed_job(recipe: Recipe, changes: ScriptChanges) -> ScriptJob:
    script = os.fsdecode(recipe.script)
    args = (*recipe.args, *changes.words)
    if changes.words and os.path.normpath(changes.words[0]) == os.path.normpath(script):
        args = tuple(changes.words[1:])
    secrets_file = _path_of(recipe.secrets_file)
    env_file = _path_of(recipe.secret_env_file)
    new_variables = read_variables(changes.env, None, "env")
    secrets = read_variables(changes.secrets, secrets_file, "secret")
    file_variables = read_variables((), env_file, "env") if env_file and env_file.exists() else {}
    for name in recipe.secret_names:
        if name in new_variables:
            secrets[name] = new_variables.pop(name)
        elif name not in secrets:
            secrets |= {name: file_variables[name]} if name in file_variables else _secret_from_environment(name)
    return ScriptJob(
        script,
        args,
        folder=None if recipe.folder is None else os.fsdecode(recipe.folder),
        include=tuple(dict.fromkeys((*recipe.include, *changes.include))),
        exclude=(*recipe.exclude, *changes.exclude),
        lent=with_changes(recipe.lent, changes.lent),
        packages=_with_packages(recipe.packages, changes.packages),
        env={name: value for name, value in recipe.variables.items() if name not in secrets} | new_variables,
        secrets=secrets,
        secrets_file=secrets_file,
        timeout=changes.timeout or (None if recipe.timeout_s is None else f"{recipe.timeout_s}s"),
        restart=recipe.restart if changes.restart is None else changes.restart,
        vram=changes.vram or recipe.vram,
        gpus=changes.gpus or recipe.gpus,
    )


def _path_of(path: bytes | None) -> Path | None:
    return None if path is None else Path(os.fsdecode(path))


def _with_packages(earlier: Sequence[str], added: Sequence[str]) -> tuple[str, ...]:
    """Add requirements, each in place of an earlier one of the same package."""
    from packaging.requirements import InvalidRequirement, Requirement
    from packaging.utils import canonicalize_name

    def name_of(text: str) -> str:
        try:
            return canonicalize_name(Requirement(text).name)
        except InvalidRequirement:
            return text

    added_names = set(map(name_of, added))
    return (*(text for text in earlier if name_of(text) not in added_names), *added)


def _secret_from_environment(name: str) -> dict[str, str]:
    try:
        return read_variables([name], None, "secret")
    except LocalError:
        fix = f"export {name}, or add --secret {name}=VALUE"
        raise LocalError(f"the job needs {name}, whose value is never stored", field="secret", fix=fix) from None


def continuing(checked: CheckedScript, script: StoredScript, recipe: Recipe) -> CheckedScript:
    """Return a job that starts with an earlier one's files, on its worker. Raises LocalError."""
    name = script.job_log.name
    if script.contract is None:
        raise LocalError("has never run, so it has no files", field="job_id", fix="leave out --continue")
    earlier = EarlierJob(name, *script.contract, recipe.submitted_ns, recipe.file_digests)
    sellers = replace(checked.terms.sellers, only=frozenset([earlier.worker]), names=())
    return replace(checked, terms=replace(checked.terms, sellers=sellers), continues=earlier)


async def check_earlier_files(data: DataService, earlier: EarlierJob, *, may_lack_files: bool) -> None:
    """Raise CyxError unless a job has ended, and its worker can start another with all its files."""
    result = await fetch_script_result(data, earlier.worker, earlier.job)
    if result is None:
        fix = f"wait for its end, or stop it with cyxnode job cancel {earlier.name}"
        raise LocalError("has not ended, so its files are still changing", field="job_id", fix=fix)
    if result.left_out is UNSET:
        fix = "copy its files into your folder, and use --include"
        raise LocalError("ran on release 0.7.0, whose results cannot be continued", field="job_id", fix=fix)
    _, is_lacking, lacking = result.exit.detail.partition(LACKS)
    if is_lacking and not may_lack_files:
        fix = "add --yes to continue with its other files"
        raise LocalError(plain(f"would be continued without{lacking}"), field="job_id", fix=fix)
