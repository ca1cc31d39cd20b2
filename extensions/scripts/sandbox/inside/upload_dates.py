"""Limits the packages that a project leaves open to the versions that its author has had.

A project that pins `numpy==1.26.4` and `datasets==3.6.0` says nothing of pyarrow, whose later releases refuse NumPy 1
without declaring that. The project's day is that of its newest pin. uv resolves the requirements as of that day,
and each version that it finds becomes an upper bound for the installer. The installer's own option for a date would not
do, because it keeps whatever version the node has.

PyTorch is never bounded. Neither are the packages of `--with`, nor what they need in a newer version. The pins may be
far older than the code, so the packages that the project names without a pin are treated like those.

Today's versions are taken if the day is less than 30 days ago, has no solution, or would cost the node's PyTorch, and
if the project has its own index or the index states no upload times.
"""

from __future__ import annotations

import json
import os
import re
import sys
import tempfile
from collections.abc import Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import date, timedelta
from functools import cache
from pathlib import Path

from packaging.requirements import Requirement
from packaging.tags import Tag, sys_tags
from packaging.utils import parse_sdist_filename, parse_wheel_filename

from .environment import SetupFailed, say
from .layers import note_passing_failure
from .packages import accepts, applies, installed_packages, is_pin, name_of, needs
from .pytorch import TORCH_FAMILY, without_build
from .uv import UvFailed, planned_versions, run_uv

_RECENT = timedelta(days=30)  # A younger project gets today's packages.
_WHEELS_EXIST = date(2012 + sys.version_info.minor, 4, 1)  # half a year after the release of this Python
_INDEX_TIMEOUT_S = 20
_REFUSAL = re.compile(r"\b4(?!08|29)\d\d\b")  # an HTTP status of the index or the proxy that a retry would get too
_REQUESTS_MAX = 8  # at a time
_OVERRIDING_VARIABLES = (  # They name further sources of packages, or a date.
    *("PIP_EXTRA_INDEX_URL", "PIP_FIND_LINKS", "PIP_NO_INDEX", "PIP_UPLOADED_PRIOR_TO"),
    *("UV_EXTRA_INDEX_URL", "UV_FIND_LINKS", "UV_INDEX", "UV_EXCLUDE_NEWER"),
)


@dataclass(frozen=True, slots=True)
class _Release:
    """What the index says of a pinned version."""

    day: date
    is_for_other_pythons: bool  # Whether it has wheels for Linux, but none for this Python.


@dataclass(frozen=True, slots=True)
class PinnedProject:
    """Requirements of which some are exact versions."""

    requirements: list[Requirement]

    def with_requirements(self, requirements: Sequence[Requirement]) -> PinnedProject:
        indexed = (each for each in requirements if applies(each) and not each.url)
        return replace(self, requirements=[Requirement(without_build(str(each))) for each in indexed])

    def names_for_other_pythons(self) -> set[str]:
        """Return the pinned packages whose version has wheels for Linux, but none for this Python."""
        return {name for name, release in self._releases().items() if release.is_for_other_pythons}

    def _releases(self) -> dict[str, _Release]:
        pins = list(filter(is_pin, self.requirements))
        with ThreadPoolExecutor(_REQUESTS_MAX) as pool:
            return {name_of(pin): each for pin, each in zip(pins, pool.map(_release, pins), strict=True) if each}

    def upper_bounds(self, python: Path, free_requirements: Sequence[Requirement], layers: Sequence[str]) -> list[str]:
        """Return constraints for the open packages, or none if the project is recent or its day cannot be resolved."""
        pins = list(filter(is_pin, self.requirements))
        releases = self._releases()
        day = max([_WHEELS_EXIST, *(release.day for release in releases.values())])
        if not releases or _is_recent(day):
            return []
        free = [each for each in free_requirements if applies(each) and not each.url]
        free += [each for each in self.requirements if not is_pin(each)]
        # uv would have to compile such a version to learn what it needs.
        unbuilt_names = self.names_for_other_pythons()
        requirements = [each for each in self.requirements if name_of(each) not in unbuilt_names]
        try:
            versions = _versions_of(day, python, requirements, free)
        except (UvFailed, SetupFailed):
            say(f"The requirements cannot be resolved as of {day}, so the packages without a pin are today's.")
            return []
        torch = installed_packages(layers).get("torch")
        torch_needs = needs(torch) if torch else {}
        exempt_names = {*map(name_of, pins), *map(name_of, free_requirements), *map(name_of, free)}
        bounds = [
            f"{name}<={version}"
            for name, version in versions.items()
            if name not in exempt_names and (name not in torch_needs or accepts(torch_needs[name], version))
        ]
        if bounds:
            say(f"The project pins versions, so the packages that it does not name are those of {day}.")
        return bounds


def pinned_project(requirements: Sequence[Requirement], index_settings: Collection[object]) -> PinnedProject | None:
    """Return a project that may need older packages, without asking the index.

    One with an index of its own gets None, because the default index may have a stranger's package of the same name.
    """
    requirements = [each for each in requirements if applies(each) and not each.url]
    has_own_index = any("//download.pytorch.org/" not in str(setting) for setting in index_settings)
    if has_own_index or not any(map(is_pin, requirements)) or any(map(os.environ.get, _OVERRIDING_VARIABLES)):
        return None
    return PinnedProject(requirements)


def _is_recent(day: date) -> bool:
    return date.today() - day < _RECENT


def _release(pin: Requirement) -> _Release | None:
    """Return a pinned version, or None if the index lacks it or states no upload times (PEP 700)."""
    days = []
    wheel_tags = set[Tag]()
    with suppress(ValueError, LookupError, TypeError):
        for file in _listed_files(name_of(pin)):
            with suppress(ValueError):  # Old files have names of other forms.
                if file["filename"].endswith(".whl"):
                    _, version, _, tags = parse_wheel_filename(file["filename"])
                else:
                    version = parse_sdist_filename(file["filename"])[1]
                    tags = frozenset()
                if accepts(pin, str(version)):
                    days.append(date.fromisoformat(file["upload-time"][:10]))
                    wheel_tags |= tags
        is_for_linux = any(tag.platform.startswith("manylinux") for tag in wheel_tags)
        return _Release(min(days), is_for_linux and wheel_tags.isdisjoint(sys_tags()))
    return None


@cache
def _listed_files(name: str) -> list[dict[str, str]]:
    """Return the name and the upload time of a package's files, or nothing if the index does not answer in JSON."""
    from http.client import HTTPException  # A job that installs nothing should not wait for these imports.
    from urllib.request import Request, urlopen

    indexes = map(os.environ.get, ("UV_DEFAULT_INDEX", "UV_INDEX_URL", "PIP_INDEX_URL"))
    url = f"{next(filter(None, indexes), 'https://pypi.org/simple').rstrip('/')}/{name}/"
    headers = {"Accept": "application/vnd.pypi.simple.v1+json", "User-Agent": "cyxnode"}
    try:
        with urlopen(Request(url, headers=headers), timeout=_INDEX_TIMEOUT_S) as response:
            return [{key: file[key] for key in ("filename", "upload-time")} for file in json.load(response)["files"]]
    except (ValueError, LookupError, TypeError):
        return []
    except (OSError, HTTPException) as error:
        if url.startswith("http") and "@" not in url and not _REFUSAL.search(str(error)):
            note_passing_failure(f"{name}: {error}")
        return []


def _versions_of(day: date, python: Path, requirements: list[Requirement], free: list[Requirement]) -> dict[str, str]:
    """Return the versions of a day, without those that the newest versions of `free` rule out. Raises UvFailed."""
    with tempfile.TemporaryDirectory() as temporary_folder:
        folder = Path(temporary_folder)
        (folder / "excludes.txt").write_text("\n".join(TORCH_FAMILY))

        def resolve(requirements: list[Requirement], *options: str) -> dict[str, str]:
            (folder / "requirements.in").write_text("\n".join(map(str, requirements)))
            files = ("requirements.in", "--excludes=excludes.txt", "--output-file=versions.txt")
            run_uv(python, "pip", "compile", "--no-config", *files, *options, folder=folder, is_quiet=True)
            return planned_versions((folder / "versions.txt").read_text())

        dated_requirements = [each for each in requirements if each not in free]
        versions = resolve(dated_requirements, f"--exclude-newer={day + timedelta(days=1)}")
        if not free:
            return versions
        # uv decides in this order, and keeps each version in its output file that still fits.
        new_versions = resolve([*free, *requirements], *(f"--upgrade-package={name_of(each)}" for each in free))
        return dict(versions.items() & new_versions.items())
