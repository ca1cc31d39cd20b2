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
import tempfile
import textwrap
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from . import CACHE, JOB_ENVIRONMENT
from .environment import SetupFailed, say, site_packages
from .layers import note_passing_failure
from .old_builds import OLD_BUILD_NOTICE, needs_old_setuptools, old_build_variables
from .packages import accepts, is_pin, metadata_folders, name_of
from .project import read_project
from .pytorch import names_unreachable_index
from .refusals import note_refusal, retry_variables
from .torch_builds import BUILD_TOOLS, build_tools, build_variables, lacks_torch, no_torch_file, tool_variables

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
_REASON_MAX_CHARS = 240
_built_against_torch = list[str]()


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
    environment = indexes | dict(os.environ) | variables | retry_variables()
    environment["UV_LINK_MODE"] = "hardlink" if python.is_relative_to(CACHE) else "copy"  # The cache is one mount.
    if arguments[0] in ("pip", "sync"):
        environment = build_variables(python, environment) | (tool_variables() if _built_against_torch else {})
        command += [f"--no-build-isolation-package={name}" for name in _built_against_torch]
    output = ""
    with (
        settings_options(folder, _pip_settings(folder, arguments)) as options,
        subprocess.Popen(
            [*command, *options],
            cwd=folder,
            env=environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            errors="replace",
        ) as uv,
    ):
        for line in uv.stdout or ():
            output += line
            if not is_quiet and not line.startswith(("Using Python", "Checked ", "Audited ", "Uninstalled ", " - ")):
                print(line, end="", flush=True)
    if uv.returncode and _prepare_build_against_torch(python, output, folder):
        return run_uv(python, *arguments, folder=folder, is_quiet=is_quiet, **variables)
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


def _prepare_build_against_torch(python: Path, output: str, folder: Path) -> bool:
    """Return whether a further package's build has lacked PyTorch. It then gets the job's (`torch_builds.py`)."""
    match = re.search(r"Failed to (?:download and )?build\s+`([\w.-]+)(?:==|\s+@)", output)
    if match is None or match[1] in _built_against_torch or not lacks_torch(output):
        return False
    _built_against_torch.append(match[1])
    say(f"{match[1]} needs PyTorch to be built, so it is built against the job's.")
    with suppress(UvFailed):  # The job's environment may have them.
        options = (f"--target={BUILD_TOOLS}", f"--excludes={no_torch_file()}")
        run_uv(python, "pip", "install", *options, *build_tools(output), folder=folder, is_quiet=True)
    return True


def _pip_settings(folder: Path, arguments: Sequence[str | Path]) -> dict[str, Any] | None:
    has_own = any(str(word).startswith(("--no-config", "--config-file")) for word in arguments)
    return read_project(folder).uv_settings if arguments[0] in ("pip", "export") and not has_own else None


@contextmanager
def settings_options(folder: Path, all_settings: dict[str, Any] | None) -> Iterator[list[str]]:
    """Yield the option that gives `uv pip` these settings in place of a folder's, without those that would harm it.

    `uv run` ignores `[tool.uv.pip]`, the version of uv is the node's, and uv may ask PyTorch's index for any package.
    """
    if all_settings is None:
        yield []
        return
    settings = {key: value for key, value in all_settings.items() if key not in _PROJECT_KEYS}
    kept_settings = {
        key: [item for item in value if not names_unreachable_index(item)] if isinstance(value, list) else value
        for key, value in settings.items()
        if key not in ("pip", "required-version") and (isinstance(value, list) or not names_unreachable_index(value))
    }
    if kept_settings == {
        key: value for key, value in read_project(folder).uv_settings.items() if key not in _PROJECT_KEYS
    }:
        yield []
        return
    with tempfile.NamedTemporaryFile("w", prefix=".uv-", suffix=".toml", dir=folder) as file:  # Its paths begin there.
        print(toml_text(kept_settings), file=file, flush=True)
        yield [f"--config-file={file.name}"]


class UvFailed(Exception):
    """uv has exited with an error. The message is its output."""

    @property
    def is_passing(self) -> bool:
        """Whether the network or the index has failed, so that the same command may work later."""
        return bool(_PASSING_FAILURE.search(" ".join(str(self).split())))

    @property
    def reason(self) -> str:
        """The start of uv's error, on one line."""
        text = re.split(r"(?m)^\s*(?:error:|\u00d7) ", str(self), maxsplit=1)[-1].partition("\n\n")[0]
        return textwrap.shorten(re.sub(r"\s*\bcause:", ":", text), _REASON_MAX_CHARS) or "uv has failed"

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
