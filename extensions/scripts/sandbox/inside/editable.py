"""Installs a project's own code as `pip install -e` does, into a layer that later jobs reuse.

Every job's folder is /job, so an editable installation stays valid until a file changes that its build reads. What the
build writes into the project, such as a compiled extension or `_version.py`, is kept with the layer and put back.
"""

from __future__ import annotations

import hashlib
import re
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path

from .environment import PATH_FILE, create_environment, say, site_packages
from .layers import cached_layer, file_digest
from .packages import metadata_folders, name_of, parse_requirements
from .project import Project, shown
from .requirements import run_pip
from .sources import source_files
from .uv import UvFailed, run_uv

_BUILD_FILES = ("pyproject.toml", "setup.py", "setup.cfg")
_BUILD_INPUT = re.compile(
    r"\.(c|cc|cpp|cxx|cu|cuh|h|hpp|pyx|pxd|pxi|rs|f|f90|proto|cmake|in)$|(^|/)(CMakeLists\.txt|meson\.build|Cargo\.\w+)$"
    r"|(^|/)_*(version|about)_*(\.\w+)?$|requirements.*\.txt$|^(hatch_build|build|pdm_build)\.py$",
    re.IGNORECASE,
)
_NAMED_FILE_MAX_BYTES = 1_000_000  # A larger file that a build file names is data.
_VERSION_FROM_GIT = re.compile(r"setuptools.scm|hatch.vcs|versioneer|dynamic.versioning|versioningit|\bscm\b|rev-parse")
_EXCLUDED_PYTHON = re.compile(r"does\s+not\s+satisfy\s+Python")


def editable_layer(project: Project, layers: Sequence[str]) -> str | None:
    """Return a layer with the project installed without its dependencies, or None if it cannot be built."""
    torch = metadata_folders(layers).get("torch")  # An extension works only with the PyTorch that it was built for.

    def build(environment: Path) -> str:
        say(f"Building {project.name or shown(project.folder / 'setup.py')}.")
        python = create_environment(environment, layers)
        times_before = _modification_times(project.folder)
        errors = list[str]()
        for options, variables in _attempts(project):
            try:
                arguments = ("pip", "install", "--no-deps", "--reinstall", *options, "-e", str(project.folder))
                run_uv(python, *arguments, folder=project.folder, is_quiet=True, **variables)
                break
            except UvFailed as error:
                errors.append(str(error))
                if _EXCLUDED_PYTHON.search(str(error)) and _build_with_pip(python, project, options, variables):
                    break
        else:
            _keep_generated_files(project.folder, times_before, environment / "generated")
            if "build backend returned an error" not in errors[0]:
                raise UvFailed(errors[0])  # perhaps the network's fault, so the next job tries again
            print(errors[0], end="", flush=True)
            return ""
        _keep_generated_files(project.folder, times_before, environment / "generated")
        create_environment(environment, [])
        return str(environment)

    try:
        environment = cached_layer(["editable", project.folder, torch and torch.name, _build_inputs(project)], build)
    except UvFailed as error:
        print(error, end="", flush=True)
        return None
    if not environment:
        return None
    for path in source_files(generated := Path(environment, "generated")):
        (target := project.folder / path.relative_to(generated)).parent.mkdir(parents=True, exist_ok=True)
        if file_digest(target) != file_digest(path):
            shutil.copy(path, target)
    return str(site_packages(Path(environment)))


def _build_with_pip(python: Path, project: Project, options: list[str], variables: dict[str, str]) -> bool:
    """Install a project on a Python that its `requires-python` excludes, which uv refuses. Return whether it worked."""
    isolation = [option for option in options if option == "--no-build-isolation"]
    arguments = ("--quiet", "--no-deps", "--ignore-requires-python", *isolation, "-e", str(project.folder))
    return run_pip(python, *arguments, is_quiet=False, **variables)


def path_layer(folders: Sequence[str]) -> str:
    """Return a layer that only puts these folders on Python's path."""

    def write(layer: Path) -> str:
        (layer / PATH_FILE).write_text("".join(f"{folder}\n" for folder in folders))
        return str(layer)

    return cached_layer(["paths", folders], write)


def _attempts(project: Project) -> Iterator[tuple[list[str], dict[str, str]]]:
    """Yield uv's options and variables for each way to build a project."""
    without_isolation = ["--no-build-isolation"]  # for a setup.py that imports PyTorch or NumPy
    needs_torch = "torch" in map(name_of, parse_requirements(project.get("build-system", "requires")))
    yield without_isolation if needs_torch else [], {}
    variables = {"SETUPTOOLS_SCM_PRETEND_VERSION": "0.0.0"}  # The folder may have come without git's history.
    if needs_torch or _VERSION_FROM_GIT.search(_build_text(project)):
        yield [], variables
    if not needs_torch:
        yield without_isolation, variables


def _build_text(project: Project) -> str:
    paths = (project.folder / name for name in _BUILD_FILES)
    return "\n".join(path.read_text(errors="replace") for path in paths if path.is_file())


def _build_inputs(project: Project) -> str:
    """Return a hash of what a build may read: its settings, the files that they name, and sources to compile.

    Of Python code, only the versions and the places of packages and top-level modules count.
    """
    text = _build_text(project)
    named_files = set(re.findall(r"[\w.-]+", text))
    inputs = [text]
    for path in source_files(project.folder):
        name = path.relative_to(project.folder).as_posix()
        if not path.is_file():
            continue
        is_named = path.name in named_files and path.suffix != ".py" and path.stat().st_size < _NAMED_FILE_MAX_BYTES
        if is_named or _BUILD_INPUT.search(name):
            inputs += [name, file_digest(path)]
        elif path.name == "__init__.py":
            inputs += [name, *re.findall(r"(?im)^_*version_*\b.*", path.read_text(errors="replace"))]
        elif path.suffix == ".py":
            inputs.append(name if path.parent.name == "src" or path.parent == project.folder else str(path.parent))
    if _VERSION_FROM_GIT.search(text) and shutil.which("git"):
        command = ["git", "describe", "--always", "--tags"]
        inputs.append(subprocess.run(command, cwd=project.folder, capture_output=True, errors="replace").stdout)
    return hashlib.sha256(repr(list(dict.fromkeys(inputs))).encode()).hexdigest()


def _modification_times(folder: Path) -> dict[Path, int]:
    return {path: path.lstat().st_mtime_ns for path in source_files(folder)}


def _keep_generated_files(folder: Path, times_before: dict[Path, int], target: Path) -> None:
    """Copy what a build has written. Its `.egg-info` is deleted instead, so that it is not among the job's results."""
    old_folders = {path.parent for path in times_before}
    for path, time_ns in _modification_times(folder).items():
        if path.parent.suffix == ".egg-info":
            if path.parent not in old_folders:
                shutil.rmtree(path.parent, ignore_errors=True)
        elif times_before.get(path) != time_ns and path.is_file():
            (copy := target / path.relative_to(folder)).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(path, copy)
