"""Installs a script's requirements as a layer on top of the node's packages (see `environment.py`).

uv installs them, because it stores each package once and chooses versions without downloading them. pip gets what is
written for pip alone: its options and variables, local files and further indexes. It also gets what uv has refused.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import tempfile
import tomllib
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import pairwise
from pathlib import Path

from packaging.requirements import InvalidRequirement, Requirement
from packaging.specifiers import InvalidSpecifier, SpecifierSet
from packaging.utils import canonicalize_name

from . import JOB_FOLDER
from .environment import NOTEBOOK_PACKAGES, SetupFailed, create_environment, say, site_packages, visible_folders
from .layers import cached_layer, installer_inputs
from .old_builds import OLD_BUILD_NOTICE, needs_old_setuptools, old_build_variables
from .old_projects import Unlocked, install_unlocked
from .packages import accepts, applies, installed_packages, name_of, parse_requirements
from .pytorch import TORCH_COMPANIONS, TORCH_FAMILY, match_torch_build, names_unreachable_index, without_build
from .record import SOURCE_OPTIONS, is_upgrade
from .refusals import note_refusal, retry_variables
from .resolver import Resolver
from .torch_builds import BUILD_TOOLS, build_variables, lacks_torch, no_torch_file, tool_variables, unmet_build_tools
from .upload_dates import PinnedProject, pinned_project
from .uv import UvFailed, run_uv

_INDEX_OPTIONS = ("-i ", "--index-url", "--extra-index-url", "--pre", "--hash", "--trusted-host")
_PUBLIC_INDEX = re.compile(r"(-i|-f|--(extra-)?index-url|--find-links)[ =]+https://(download\.pytorch|pypi)\.org/\S*")
_REMOTE_PACKAGE = re.compile(r"(git\+)?https://\S+")
_VARIABLES_FOR_BOTH = {
    "PIP_CERT",
    "PIP_DEFAULT_TIMEOUT",
    "PIP_DISABLE_PIP_VERSION_CHECK",
    "PIP_INDEX_URL",
    "PIP_NO_INPUT",
}
_REAL_NAMES = {
    "cv2": "opencv-python-headless",
    "pil": "pillow",
    "pytorch": "torch",
    "skimage": "scikit-image",
    "sklearn": "scikit-learn",
    "yaml": "pyyaml",
}
AS_PIP = {"UV_INDEX_STRATEGY": "unsafe-best-match"}  # It takes the best version of all indexes.
_RELATIVE_CONSTRAINTS = re.compile(r"(?m)^(-c\s*|--constraint[\s=]+)(?![\s/]|\w+:)")
_RELATIVE_PATH = re.compile(r"(-[efc]\s*|--(?:editable|find-links|constraint)[\s=]+)?([\w.][\w./+-]*)([\[;\s].*)?")
_INCLUDE = re.compile(r"(?:-r\s*|--requirement[\s=]+)(\S+)")
_LOCAL_PROJECT = re.compile(r"""(?:-e\s*|--editable[\s=]+)?["']?(?:file:)?([^\s"'\[;]+)(?:\[([\w\s,.-]*)\])?["']?""")


class UnbuildableFile(SetupFailed):
    """A requirements file pins a version that is too old to be built, and neither moved pins nor pip have helped."""


@dataclass(frozen=True, slots=True)
class Requirements:
    """Single requirements, and the lines of a requirements file with those that it includes."""

    packages: list[str]
    file_lines: list[str]
    file: Path | None  # None if there is none, or if pip must get only `file_lines`
    origins: list[str]  # for the log
    held_versions: Sequence[str] = ()  # constraints, such as the versions of lower packages
    added_packages: Sequence[str] = ()  # those of `packages` that come from `--with`
    may_be_dated: bool = False  # whether pins may limit the other packages to their time (`upload_dates.py`)

    @property
    def lines(self) -> list[str]:
        return [*self.packages, *self.file_lines]

    def local_projects(self) -> dict[Path, list[str]]:
        """Return the extras of each project in the job's folder that a line names, as `-e .[train]` does."""
        projects = dict[Path, list[str]]()
        for folder, extras in filter(None, map(local_project, self.lines)):
            projects.setdefault(folder, []).extend(extras)
        return projects

    def without_local_projects(self) -> Requirements:
        packages = [line for line in self.packages if not local_project(line)]
        file_lines = [line for line in self.file_lines if not local_project(line)]
        file = self.file if file_lines == self.file_lines else None
        return replace(self, packages=packages, file_lines=file_lines, file=file)


def read_requirements(metadata: str | None, file: Path | None, packages: Sequence[str]) -> Requirements:
    """Join a script's inline metadata, its requirements file and the packages of `--with`."""
    origins = [
        *(["the script's metadata"] if metadata is not None else []),
        *([str(file)] if file else []),
        *(["--with"] if set(packages) - set(NOTEBOOK_PACKAGES) else []),
    ]
    has_runner = tuple(packages[-len(NOTEBOOK_PACKAGES) :]) == NOTEBOOK_PACKAGES
    added_packages = packages[: -len(NOTEBOOK_PACKAGES)] if has_runner else packages
    packages = [*([] if metadata is None else _dependencies(metadata)), *packages]
    folder = file.parent if file else Path()
    written_lines = list(_read_lines(file, ())) if file else []
    has_own_source = not all(map(_PUBLIC_INDEX.fullmatch, source_options(written_lines)))  # It may have such names.
    file_lines = written_lines if has_own_source else list(map(_with_real_name, written_lines))
    if renamings := [f"{old} read as {new}" for old, new in zip(written_lines, file_lines, strict=True) if old != new]:
        origins[origins.index(str(file))] += f" ({', '.join(renamings)})"
        file = None
    if (moved_lines := [_from_top(line, folder) for line in file_lines]) != file_lines:
        file_lines = moved_lines
        file = None
    return Requirements(packages, file_lines, file, origins, added_packages=added_packages, may_be_dated=True)


def _from_top(line: str, folder: Path) -> str:
    """Return a line of a subfolder's file with its path from the top of the job, if the subfolder has that path."""
    if folder == Path() or (match := _RELATIVE_PATH.fullmatch(line)) is None:
        return line
    option, text, rest = match.groups("")
    path = folder / text
    is_path = bool(option) or text.startswith(".") or "/" in text or text.endswith((".whl", ".tar.gz", ".zip"))
    is_there = path.is_file() or (path.is_dir() if option.startswith(("-f", "--f")) else local_project(f"./{path}"))
    return f"{option}./{os.path.normpath(path)}{rest}" if is_path and is_there else line


def _with_real_name(line: str) -> str:
    """Replace a well-known package's informal name, which PyPI cannot install. `sklearn==0.0` has no real version."""
    requirement = next(parse_requirements([line]), None)
    if requirement is None or requirement.url or (name := _REAL_NAMES.get(requirement.name.lower())) is None:
        return line
    requirement.name = name
    if name != "torch":
        requirement.specifier = SpecifierSet()
    return str(requirement)


def install_requirements(requirements: Requirements, node_folders: list[str]) -> list[str]:
    """Install the requirements, unless an earlier job has. Return their layer, or none if they name no package."""
    options = (*_INDEX_OPTIONS, "-f", "--find-links", "--no-index")
    if all(line.startswith(options) for line in requirements.lines):
        return []
    project = _pinned_project(requirements)

    def build(environment: Path) -> str:
        say("Installing the script's requirements.")
        lines = _reachable_lines(requirements.file_lines)
        if needs_pip([*requirements.packages, *lines]):
            _install_with_pip(environment, requirements, lines, node_folders)
        elif (failure := _install_with_uv(environment, requirements, lines, project, node_folders)) is not None:
            say("uv could not install the requirements, so pip tries them as they are written.")
            try:
                _install_with_pip(environment, requirements, lines, node_folders)
            except SetupFailed:
                cause = failure.__cause__  # the failure because of which uv has tried to move the pins
                if isinstance(cause, UvFailed) and cause.is_unbuilt_pin(list(parse_requirements(lines))):
                    return ""  # Later jobs need not find this out again.
                raise
        create_environment(environment, [])
        return str(site_packages(environment))

    inputs: list[object] = ["requirements", requirements.lines, installer_inputs(node_folders)]
    inputs += [project is None, requirements.added_packages, *requirements.held_versions]
    is_reusable = not any(map(depends_on_job, requirements.lines))
    if layer := cached_layer(inputs, build, is_reusable=is_reusable, renews=is_upgrade()):
        return [layer]
    raise UnbuildableFile("the script's requirements cannot be installed, because a pinned version cannot be built")


def needs_pip(lines: Sequence[str]) -> bool:
    """Return whether a line or a variable may mean something else to uv than to pip."""
    if any(name.startswith("PIP_") and name not in _VARIABLES_FOR_BOTH for name in os.environ):
        return True
    return not all(
        _is_named(line) or _PUBLIC_INDEX.fullmatch(line) or _REMOTE_PACKAGE.fullmatch(line) for line in lines
    ) or any("${" in line for line in lines)


def _is_named(line: str) -> bool:
    """Return whether a line is a requirement without options, from an index or from the web."""
    try:
        requirement = Requirement(line)
    except InvalidRequirement:
        return False
    return bool(_REMOTE_PACKAGE.fullmatch(requirement.url)) if requirement.url else not os.path.isfile(requirement.name)


def _install_with_uv(
    environment: Path,
    requirements: Requirements,
    file_lines: list[str],
    pinned: PinnedProject | None,
    layers: list[str],
) -> Exception | None:
    """Install the requirements with uv. If that fails, empty the environment and return the error."""
    lines = [*requirements.packages, *file_lines]
    resolver = Resolver(environment, layers, [line for line in lines if not _is_named(line)], variables=AS_PIP)
    own_lines = [line for line in lines if line not in requirements.added_packages]
    project = Unlocked(
        requirements=[Requirement(line) for line in own_lines if _is_named(line)],
        sources={},
        pinned=pinned,
        added=[Requirement(line) for line in requirements.added_packages if _is_named(line)],
        held_versions=requirements.held_versions,
    )
    try:
        install_unlocked(resolver, project)
    except (UvFailed, SetupFailed) as error:
        resolver.clear()
        return error
    return None


def _install_with_pip(environment: Path, requirements: Requirements, file_lines: list[str], layers: list[str]) -> None:
    resolver = Resolver(environment, layers, source_options(file_lines), variables=AS_PIP)
    python = resolver.python
    named = filter(applies, parse_requirements([*requirements.packages, *file_lines]))
    torch_requirements = [each for each in named if name_of(each) in TORCH_FAMILY and not each.url]
    version = resolver.torch_version
    if version and not all(accepts(each, version) for each in torch_requirements if name_of(each) == "torch"):
        with suppress(UvFailed, SetupFailed):  # Only uv chooses its build, and other packages may be built against it.
            resolver.install(torch_requirements, {}, [])
    file = requirements.file
    if file is None or file_lines != requirements.file_lines:
        file = environment / "requirements.txt"  # pip would look for a file of constraints beside this one.
        file.write_text(_RELATIVE_CONSTRAINTS.sub(f"-c {JOB_FOLDER}/", "\n".join(file_lines)))
    (held_file := environment / "held.txt").write_text("\n".join(requirements.held_versions))
    arguments = ["-c", str(held_file), "-r", str(file), "--", *requirements.packages]
    _install(python, arguments, visible_folders(python))


def _pinned_project(requirements: Requirements) -> PinnedProject | None:
    lines = [line for line in requirements.packages if line not in requirements.added_packages]
    lines += requirements.file_lines
    if not requirements.may_be_dated:
        return None
    return pinned_project(list(parse_requirements(map(without_build, lines))), source_options(lines))


def index_options(lines: Sequence[str]) -> list[str]:
    """Return the lines that say where packages come from, without an index of PyTorch that the job cannot reach."""
    return source_options(_reachable_lines(lines))


def source_options(lines: Sequence[str]) -> list[str]:
    """Return the lines that say where packages come from."""
    return [line for line in lines if line.startswith(SOURCE_OPTIONS)]


def _reachable_lines(lines: Sequence[str]) -> list[str]:
    """Return the lines as they are, or without PyTorch's index and its builds if the job cannot reach that."""
    if not names_unreachable_index(lines):
        return list(lines)
    return [without_build(line) for line in lines if not (line.startswith("-") and names_unreachable_index(line))]


def local_project(line: str) -> tuple[Path, list[str]] | None:
    """Return the folder and the extras of a line such as `-e .[train]`, or None if it names no project of the job."""
    match = _LOCAL_PROJECT.fullmatch(line)
    if match is None or not (line.startswith(("-e", "--editable")) or match[1].startswith(".") or "/" in match[1]):
        return None
    folder = Path(match[1]).resolve()
    is_project = any(os.path.isfile(folder / name) for name in ("pyproject.toml", "setup.py"))
    return (
        (folder, re.findall(r"[\w.-]+", match[2] or "")) if is_project and folder.is_relative_to(JOB_FOLDER) else None
    )


def _dependencies(metadata: str) -> list[str]:
    """Return the dependencies in a script's inline metadata, after checking the syntax of its `requires-python`."""
    try:
        table = tomllib.loads(metadata)
        SpecifierSet(str(table.get("requires-python", "")))
    except (tomllib.TOMLDecodeError, InvalidSpecifier) as error:
        raise SetupFailed(f"the script's `# /// script` block cannot be read: {error}") from None
    dependencies = table.get("dependencies", [])
    if not isinstance(dependencies, list) or not all(isinstance(text, str) for text in dependencies):
        raise SetupFailed("`dependencies` in the script's `# /// script` block must be a list of strings")
    return dependencies


def _read_lines(file: Path, parents: tuple[Path, ...]) -> Iterator[str]:
    """Yield the lines of a requirements file, and of those that it includes, without comments."""
    data = file.read_bytes()  # PowerShell writes such files in UTF-16.
    text = data.decode(json.detect_encoding(data), errors="replace")
    for line in filter(None, (re.sub(r"(^|\s)#.*", "", line).strip() for line in text.splitlines())):
        included = (match := _INCLUDE.fullmatch(line)) and (file.parent / match[1]).resolve()
        if included and os.path.isfile(included) and included not in parents:
            yield from _read_lines(included, (*parents, included))
        else:
            yield line


def depends_on_job(line: str) -> bool:
    """Return whether a requirement may mean something else in the next job: a file, a variable or a Git branch."""
    if line.startswith(_INDEX_OPTIONS):
        return "${" in line or "file:" in line
    try:
        requirement = Requirement(line.removesuffix("\\").partition(" --")[0])
    except InvalidRequirement:
        return True
    if requirement.url is None:
        return os.path.isfile(requirement.name)
    return not re.fullmatch(r"https?://[^$]+\.whl|git\+https://[^$]+@[0-9a-f]{40}", requirement.url)


def _install(python: Path, arguments: list[str], layers: list[str]) -> None:
    """Install with the node's PyTorch if possible. pip alone would replace it to get the latest torchvision."""

    def install_from(index: str, requirement: str) -> bool:
        return run_pip(python, "--no-deps", "--retries=1", f"--index-url={index}", requirement)

    torch = installed_packages(layers).get("torch")
    if torch is not None and _accepts_torch(python, arguments, torch.version):
        constraints = python.parent.parent / "constraints.txt"
        constraints.write_text(f"torch=={torch.version}\n")
        if run_pip(python, "-c", str(constraints), *arguments):
            if match_torch_build(python, torch.version, install_from):
                return
            arguments = [*arguments, f"torch==={torch.version.partition('+')[0]}"]  # Only its build changes.
        else:
            say(
                f"pip has failed with the node's PyTorch {torch.version}, as it says above, and may now choose another."
            )
    if reason := _pip_failure(python, *arguments):
        raise SetupFailed(f"pip could not install the script's requirements ({reason})")


def _accepts_torch(python: Path, arguments: list[str], version: str) -> bool:
    """Return whether the packages that are named directly accept a version of PyTorch.

    If one does not, holding that version would make pip go back to some ancient release of the package that does.
    """
    with tempfile.NamedTemporaryFile() as report:
        if not run_pip(python, "--dry-run", "--no-deps", "--report", report.name, *arguments, is_quiet=True):
            return False
        planned_packages = [entry["metadata"] for entry in json.loads(Path(report.name).read_bytes())["install"]]
    for package in planned_packages:
        name = canonicalize_name(package["name"])
        if name == "torch":
            return False
        for text in () if name in TORCH_COMPANIONS else package.get("requires_dist", ()):
            if re.match(r"torch(?![\w.-])", text):
                requirement = Requirement(text)
                if applies(requirement) and not accepts(requirement, version):
                    return False
    return True


def run_pip(python: Path, *arguments: str, is_quiet: bool = False, **variables: str) -> bool:
    """Run `pip install`, and return whether it has succeeded."""
    return not _pip_failure(python, *arguments, is_quiet=is_quiet, **variables)


def _install_build_tools(python: Path, arguments: Sequence[str], variables: dict[str, str]) -> None:
    """Install what builds in the job's environment lack (`torch_builds.py`). pip names that for one build at a time."""
    check = ["-P", "-m", "pip", "install", "--dry-run", "--no-build-isolation", "--check-build-dependencies"]
    command = [str(python), *check, *arguments]
    environment = build_variables(python, dict(os.environ) | variables | retry_variables()) | tool_variables()
    environment.pop("PIP_BUILD_CONSTRAINT", None)
    files = [Path(word) for option, word in pairwise(arguments) if option == "-r"]
    options = [line for file in files for line in source_options(list(_read_lines(file, ())))]
    tools = set[str]()
    with tempfile.NamedTemporaryFile(suffix=".txt") as file, suppress(UvFailed):  # The build then says what it lacks.
        while True:
            output = subprocess.run(command, env=environment, capture_output=True, errors="replace").stderr
            if not (new_tools := unmet_build_tools(output) - tools):
                return
            tools |= new_tools
            Path(file.name).write_text("\n".join([*options, *sorted(tools)]))
            target = (f"--target={BUILD_TOOLS}", f"--excludes={no_torch_file()}", "--no-config")
            run_uv(python, "pip", "install", *target, "-r", file.name, folder=Path(), is_quiet=True, **AS_PIP)


def _pip_failure(python: Path, *arguments: str, is_quiet: bool = False, **variables: str) -> str:
    """Run `pip install`, and return its last error, or "". Its lines about what it leaves unchanged are dropped."""
    command = [
        str(python),
        "-P",
        *(["-E"] if "PYTHONPATH" in variables else []),  # Only builds may see the tools, which are not the job's.
        "-m",
        "pip",
        "install",
        "--no-warn-script-location",
        "--no-warn-conflicts",
        *arguments,
    ]
    environment = build_variables(python, dict(os.environ) | variables | retry_variables())
    if "--no-build-isolation" in arguments or "PIP_NO_BUILD_ISOLATION" in environment:
        environment.pop("PIP_BUILD_CONSTRAINT", None)  # pip refuses the two together.
    output = ""
    with subprocess.Popen(
        command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, errors="replace"
    ) as pip:
        for line in pip.stdout or ():
            output += line
            if line.startswith("WARNING: Retrying") and note_refusal(line):
                pip.kill()  # It is still downloading, and has installed nothing.
                return _pip_failure(python, *arguments, is_quiet=is_quiet, **variables)
            if not is_quiet and not re.match(r"\s*(Requirement already|Not uninstalling|Can't uninstall)", line):
                print(line, end="", flush=True)
    if pip.returncode and lacks_torch(output) and "--no-build-isolation" not in arguments:
        if not is_quiet:
            say("A package needs PyTorch to be built, so it is built against the job's.")
        _install_build_tools(python, arguments, variables)
        return _pip_failure(
            python, "--no-build-isolation", *arguments, is_quiet=is_quiet, **variables | tool_variables()
        )
    if pip.returncode and needs_old_setuptools(output, variables):
        if not is_quiet:
            say(OLD_BUILD_NOTICE)
        with old_build_variables() as limits:
            return _pip_failure(python, *arguments, is_quiet=is_quiet, **variables | limits)
    errors = re.findall(r"(?m)^(?:ERROR|error): (?!ResolutionImpossible)(.{1,200})", output)
    return (errors[-1] if errors else f"exit code {pip.returncode}") if pip.returncode else ""
