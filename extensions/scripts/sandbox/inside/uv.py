"""Runs uv on an environment that has lower layers.

uv knows only the packages in an environment's own folder, and would download PyTorch again. So while it runs, each
package of the lower layers has a stand-in there: a `.dist-info` folder with the package's metadata and no other file.
uv keeps a stand-in whose version fits, and replaces any other with a real package.
"""

from __future__ import annotations

import fcntl
import json
import os
import re
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from . import JOB_ENVIRONMENT
from .environment import SetupFailed, say, site_packages
from .layers import note_passing_failure
from .old_builds import OLD_BUILD_NOTICE, needs_old_setuptools, old_build_variables
from .packages import accepts, is_pin, metadata_folders, name_of
from .project import read_project
from .pytorch import names_unreachable_index
from .refusals import note_refusal, retry_variables

_STAND_IN = "STAND_IN"  # the name of the file that marks one
_PROJECT_KEYS = (  # of [tool.uv], which a uv.toml may not have
    *("build-backend", "conflicts", "default-groups", "dependency-groups", "dev-dependencies", "environments"),
    *("managed", "package", "required-environments", "sources", "workspace"),
)
_PASSING_FAILURE = re.compile(
    r"Request failed after|HTTP status server error|429 Too Many|error decoding response body|network timeout"
    r"|tunnel error"
)
_INDEX_VARIABLES = {"PIP_INDEX_URL": "UV_INDEX_URL", "PIP_EXTRA_INDEX_URL": "UV_EXTRA_INDEX_URL"}


def find_uv() -> str:
    """Return the path of the real uv. The job's environment has a wrapper of that name (`uv_command.py`)."""
    for folder in os.get_exec_path():
        program = shutil.which("uv", path=folder)
        if program is not None and os.path.realpath(program) != f"{JOB_ENVIRONMENT}/bin/uv":
            return program
    raise SetupFailed("the node lacks uv")


def run_uv(python: Path, *arguments: str | Path, folder: Path, is_quiet: bool = False, **variables: str) -> str:
    """Run uv in a folder for an interpreter, and return its output. If it fails, raise UvFailed with the output.

    It uses the index that the job has given pip, unless uv has its own.
    """
    indexes = {ours: os.environ[theirs] for theirs, ours in _INDEX_VARIABLES.items() if theirs in os.environ}
    if "PIP_FIND_LINKS" in os.environ:
        indexes["UV_FIND_LINKS"] = ",".join(os.environ["PIP_FIND_LINKS"].split())
    command = [find_uv(), *map(str, arguments), f"--python={python}", "--color=never", "--no-python-downloads"]
    if os.environ.get("PIP_NO_INDEX", "").lower() in ("1", "true", "yes", "on") and arguments[0] == "pip":
        command.append("--no-index")
    if arguments[0] == "pip" and names_unreachable_index(settings := read_project(folder).get("tool", "uv")):
        (file := python.parent.with_name("uv.toml")).write_text(toml_text(_reachable_settings(settings)))
        command.append(f"--config-file={file}")
    environment = indexes | dict(os.environ) | {"UV_LINK_MODE": "hardlink"}  # Layers lie beside uv's cache.
    environment |= variables | retry_variables()
    output = ""
    with subprocess.Popen(
        command, cwd=folder, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, errors="replace"
    ) as uv:
        for line in uv.stdout or ():
            output += line
            if not is_quiet and not line.startswith(("Using Python", "Checked ", "Audited ", "Uninstalled ", " - ")):
                print(line, end="", flush=True)
    if uv.returncode and needs_old_setuptools(output, variables):
        if not is_quiet:
            say(OLD_BUILD_NOTICE)
        with old_build_variables() as limits:
            return run_uv(python, *arguments, folder=folder, is_quiet=is_quiet, **variables | limits)
    if uv.returncode:
        note_refusal(output)
        error = UvFailed(output)
        if error.is_passing:
            note_passing_failure(output)
        raise error
    return output


def planned_versions(output: str) -> dict[str, str]:
    """Return the version or the URL of each package in the output of a dry run or of `uv pip compile`."""
    return dict(re.findall(r"(?m)^(?: \+ )?([\w.-]+)(?:==| @ )(\S+)", output))


def _reachable_settings(settings: dict[str, object]) -> dict[str, object]:
    """Return a project's settings for uv without PyTorch's index, which uv may ask for any package."""
    kept_settings = {
        key: [item for item in value if not names_unreachable_index(item)] if isinstance(value, list) else value
        for key, value in settings.items()
        if key not in _PROJECT_KEYS
    }
    return {key: value for key, value in kept_settings.items() if not names_unreachable_index(value)}


class UvFailed(Exception):
    """uv has exited with an error. The message is its output."""

    @property
    def is_passing(self) -> bool:
        """Whether the network or the index has failed, so that the same command may work later."""
        return bool(_PASSING_FAILURE.search(" ".join(str(self).split())))

    @property
    def unbuilt(self) -> tuple[str, str] | None:
        """The name and the version of the package whose build has failed, if that is the error."""
        match = re.search(r"Failed to (?:download and )?build\s+`([\w.-]+)==([^`]+)`", str(self))
        return (canonicalize_name(match[1]), match[2]) if match and not self.is_passing else None

    def is_unbuilt_pin(self, requirements: Sequence[Requirement]) -> bool:
        """Return whether the error is the failed build of a version that one of the requirements pins."""
        name, version = self.unbuilt or ("", "")
        return any(name_of(each) == name and is_pin(each) and accepts(each, version) for each in requirements)


@contextmanager
def stand_ins(environment: Path, layers: Sequence[str]) -> Iterator[None]:
    """Show uv the packages of these layers as if they were installed in the environment."""
    own_folder = site_packages(environment)
    with (environment / "stand-ins.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        try:
            for path in metadata_folders([str(own_folder), *layers]).values():
                if path.parent != own_folder and (path / "METADATA").is_file():
                    stand_in = own_folder / path.name
                    stand_in.mkdir()
                    (stand_in / _STAND_IN).touch()
                    (stand_in / "METADATA").symlink_to(path / "METADATA")
                    records = (f"{path.name}/{name},,\n" for name in (_STAND_IN, "METADATA", "RECORD"))
                    (stand_in / "RECORD").write_text("".join(records))
            yield
        finally:
            for marker in list(own_folder.glob(f"*.dist-info/{_STAND_IN}")):
                shutil.rmtree(marker.parent)


def toml_text(table: dict[str, object]) -> str:
    """Return a TOML document of strings, numbers, booleans, lists and tables. Dates become strings."""

    def value_text(value: object) -> str:
        if isinstance(value, dict):
            return "{" + ", ".join(f"{value_text(key)} = {value_text(item)}" for key, item in value.items()) + "}"
        if isinstance(value, list):
            return "[" + ", ".join(map(value_text, value)) + "]"
        return json.dumps(value, ensure_ascii=False, default=str)

    return "".join(f"{value_text(key)} = {value_text(value)}\n" for key, value in table.items())
