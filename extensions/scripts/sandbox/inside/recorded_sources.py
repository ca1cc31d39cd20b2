"""Installs recorded packages from where a job's requirements take them: the same indexes, with the same logins.

A record gives only versions and addresses. All else is read from the requirements, whose hash is unchanged.
"""

from __future__ import annotations

import os
import re
import tempfile
import tomllib
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from packaging.markers import Marker
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from . import JOB_FOLDER
from .declaration import Declaration
from .lock import pylock_text, version_of
from .logins import with_secrets
from .packages import name_of, parse_requirements
from .project import Project, read_project
from .pytorch import TORCH_FAMILY, names_unreachable_index
from .requirements import AS_PIP, depends_on_job, index_options, needs_pip, run_pip
from .uv import UvFailed, run_uv, settings_options

# They have had their say in the record, and would now replace its versions.
_RESOLVING_KEYS = ("override-dependencies", "constraint-dependencies", "exclude-dependencies")
_RESOLVING_VARIABLES = {"UV_OVERRIDE", "UV_CONSTRAINT", "UV_EXCLUDE"}


@dataclass(frozen=True, slots=True)
class RecordedSources:
    declaration: Declaration
    root: Project | None  # the workspace, or a script's inline metadata
    settings: dict[str, Any]  # for uv

    @property
    def options(self) -> list[str]:
        """The lines of the requirements that name indexes and folders of wheels."""
        return [_with_absolute_path(line) for line in index_options(self.declaration.lines)]

    def indexes(self) -> dict[str, tuple[str, str]]:
        """Return the name and the URL of the index that `[tool.uv.sources]` gives each package."""
        members = self.root.members() if self.root else []
        urls = {index.get("name"): index["url"] for each in members for index in each.get("tool", "uv", "index") or ()}
        return {
            canonicalize_name(name): (source["index"], url)
            for member in members
            for name, value in (member.get("tool", "uv", "sources") or {}).items()
            for source in (value if isinstance(value, list) else [value])
            if "index" in source and (url := urls.get(source["index"]))
            if "marker" not in source or Marker(source["marker"]).evaluate()
            if canonicalize_name(name) not in TORCH_FAMILY or "//download.pytorch.org/" not in url  # The node chooses.
            if not names_unreachable_index(url)
        }

    def install_locked(self, python: Path, pins: list[Requirement]) -> None:
        """Install those of the versions that the project's lock has, from its files."""
        if self.root is None or not (lock := self.root.folder / "uv.lock").is_file():
            return
        entries = tomllib.loads(lock.read_text(encoding="utf-8")).get("package", [])
        versions = {(entry["name"], entry.get("version")) for entry in entries if not names_unreachable_index(entry)}
        if locked := [pin for pin in pins if (name_of(pin), version_of(pin)) in versions]:
            (file := python.parent.with_name("pylock.toml")).write_text(pylock_text(lock, locked))
            with suppress(UvFailed):  # The index may have the same versions.
                run_uv(python, "pip", "install", "--preview-features=pylock", "-r", file, folder=self.root.folder)

    def install(self, python: Path, lines: Sequence[str], *options: str) -> None:
        """Install lines of a record. `options` are for both uv and pip. Raises UvFailed."""
        indexes = self.indexes()
        groups = dict[tuple[str, ...], list[str]]()
        for line in lines:
            pin = next(parse_requirements([line]), None)
            index = indexes.get(name_of(pin)) if pin and not pin.url else None
            groups.setdefault((f"--index={'='.join(index)}",) if index else (), []).append(line)
        for index_option, group in sorted(groups.items(), reverse=True):
            group = [re.sub(r"^(-e )?\.", rf"\1{JOB_FOLDER}/.", line) for line in group]
            texts = [
                *(() if index_option else self.options),
                *(with_secrets(each, self.declaration.text) for each in group),
            ]
            with tempfile.NamedTemporaryFile("w", suffix=".txt") as file:
                print(*texts, sep="\n", file=file, flush=True)
                try:
                    as_pip = AS_PIP if self.options and not index_option else {}
                    self._run_uv(python, [*options, *index_option, "-r", file.name], as_pip)
                except UvFailed:
                    if index_option or not needs_pip(texts) or not run_pip(python, *options, "-r", file.name):
                        raise

    def _run_uv(self, python: Path, arguments: list[str], variables: dict[str, str]) -> None:
        folder = self.root.folder if self.root else python.parent
        settings = {key: value for key, value in self.settings.items() if key not in _RESOLVING_KEYS}
        if any(map(depends_on_job, self.options)):  # uv would take a wheel of the same name from its cache.
            arguments = [*arguments, "--refresh"]
        with settings_options(folder, settings) as options:
            variables = variables | dict.fromkeys(_RESOLVING_VARIABLES & os.environ.keys(), os.devnull)
            run_uv(python, "pip", "install", *arguments, *options, folder=folder, is_quiet=False, **variables)


def project_sources(declaration: Declaration, project: Project | None) -> RecordedSources:
    root = project and project.workspace()
    return RecordedSources(declaration, root, root.uv_settings if root else {})


def script_sources(declaration: Declaration, script: Path, metadata: str) -> RecordedSources:
    """Return the sources of a script for which plain uv reads both its metadata and the nearest settings."""
    root = Project(script.absolute().parent, tomllib.loads(metadata))
    folders = (folder for folder in script.absolute().parents if folder.is_relative_to(JOB_FOLDER))
    outer = next(filter(None, (read_project(folder).uv_settings for folder in folders)), dict[str, Any]())
    own = root.get("tool", "uv") or {}
    lists = {key: [*value, *outer.get(key, ())] for key, value in own.items() if isinstance(value, list)}
    return RecordedSources(declaration, root, outer | own | lists)


def _with_absolute_path(option: str) -> str:
    match = re.fullmatch(r"(?:-f|--find-links)[ =]+([^:$]+)", option)
    return f"--find-links {os.path.join(JOB_FOLDER, match[1])}" if match else option
