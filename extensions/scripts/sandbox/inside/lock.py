"""Reads which packages of a `uv.lock` a job needs, and from which files they are installed.

uv chooses the packages. It could also list their files, but would first download each one whose hash the lock lacks,
and some of PyTorch's do.
"""

from __future__ import annotations

import os
import tomllib
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any
from urllib.parse import unquote

from packaging.requirements import Requirement
from packaging.tags import parse_tag, sys_tags
from packaging.utils import canonicalize_name

from .declared import Declared
from .packages import applies, name_of, parse_requirements
from .project import Project
from .uv import UvFailed, run_uv, toml_text


def locked_requirements(
    python: Path, declared: Declared, project: Project, pruned_names: Sequence[str] = ()
) -> list[Requirement]:
    """Return the locked packages for this machine, each with its version or URL, without projects in the job's folder.

    `pruned_names` are left out, with all that only they need.
    """
    root = declared.root
    options = [f"--extra={extra}" for extra in set(declared.extras)]
    options += [f"--group={group}" for group in set(declared.groups)]
    options += [f"--prune={name}" for name in (*pruned_names, *declared.left_out_names())]
    members = [member for member in root.members() if member.name]
    if len(members) > 1 and all(member.folder in declared.projects for member in members):
        options.append("--all-packages")
    elif project.folder != root.folder:
        options.append(f"--package={project.name}")
    arguments = ("export", "--frozen", "--no-hashes", "--no-annotate", "--no-default-groups", *options)
    try:
        lines = run_uv(python, *arguments, folder=root.folder, is_quiet=True).splitlines()
    except UvFailed as error:
        print(error, end="", flush=True)
        raise
    requirements = [each for each in parse_requirements(_with_names(lines, root.folder)) if applies(each)]
    for requirement in requirements:
        requirement.marker = None
    return [requirement for requirement in requirements if requirement.url or requirement.specifier]


def pylock_text(lock: Path, pins: Sequence[Requirement]) -> str:
    """Return the lock's files and hashes for these versions as a `pylock.toml` (PEP 751) for uv to install."""
    entries = tomllib.loads(lock.read_text(encoding="utf-8"))["package"]
    packages = []
    for pin in pins:
        package: dict[str, Any] = {"name": name_of(pin), "version": version_of(pin), "wheels": []}
        for entry in entries:
            if (entry["name"], entry.get("version")) == (package["name"], package["version"]):
                index_folder = lock.parent / entry["source"].get("registry", "")
                package["wheels"] += [_file(wheel, index_folder) for wheel in entry.get("wheels", ())]
                package |= {"sdist": _file(entry["sdist"], index_folder)} if "sdist" in entry else {}
        packages.append(package)
    return toml_text({"lock-version": "1.0", "created-by": "cyxnode", "packages": packages})


def pins_for_other_pythons(lock: Path) -> set[str]:
    """Return the versions in a uv.lock or poetry.lock that have wheels, but none for this Python.

    Compiling an old NumPy or SciPy instead takes many minutes, and seldom succeeds.
    """
    document = tomllib.loads(lock.read_text(encoding="utf-8"))
    listed_files = document.get("metadata", {}).get("files", {})  # before Poetry 1.3
    tags = set(sys_tags())
    pins = set()
    for package in document.get("package", []):
        files = package.get("wheels") or package.get("files") or listed_files.get(package["name"], [])
        names = (unquote(file.get(key, "")) for file in files for key in ("url", "path", "filename", "file"))
        wheel_tags = [parse_tag("-".join(name[:-4].split("-")[-3:])) for name in names if name.endswith(".whl")]
        is_for_linux = any(tag.platform.startswith("manylinux") for each in wheel_tags for tag in each)
        if is_for_linux and all(map(tags.isdisjoint, wheel_tags)):
            pins.add(f"{canonicalize_name(package['name'])}=={package['version']}")
    return pins


def version_of(pin: Requirement) -> str:
    return str(pin.specifier).removeprefix("==")


def _with_names(lines: Sequence[str], folder: Path) -> Iterator[str]:
    """Yield the lines, and for the path of a wheel a requirement with its URL."""
    for line in lines:
        text, separator, marker = line.partition(" ; ")
        if text.startswith((".", "/")) and text.endswith(".whl"):
            path = (folder / text).resolve()
            line = f"{path.name.partition('-')[0]} @ {path.as_uri()}{separator}{marker}"
        yield line


def _file(entry: dict[str, Any], index_folder: Path) -> dict[str, Any]:
    algorithm, _, digest = entry.get("hash", "").partition(":")
    place = {"url": entry["url"]} if "url" in entry else {"path": os.path.normpath(index_folder / entry["path"])}
    return place | {"hashes": {algorithm: digest} if digest else {}}
