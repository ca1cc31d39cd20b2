"""Gives the command that mends a known failure of a script, as it can be typed.

The log and the reason come from the worker, so only names and options of a known form are taken from them.
"""

from __future__ import annotations

import os
import re
import shlex
import sys
from collections.abc import Iterator
from contextlib import suppress

from ....client.requester.result import Result
from ....client.requester.script_results import read_stored_result
from ....common.installer import shell_line
from ..sandbox.inside.imports import WELL_KNOWN_PACKAGES
from ..sandbox.inside.old_builds import OLD_BUILD_NOTICE

LOG_END_BYTES = 16_000  # of a failed script's log, searched for a known error. torchrun adds a long report.
_COLOUR = re.compile(r"\x1b\[[\d;]*m")
_OVERCOME = re.compile(f"cyxnode: (?:The packages follow|{re.escape(OLD_BUILD_NOTICE)})")  # what ends earlier errors
_FIRST_QUOTED_MODULE = re.compile(r"""ModuleNotFoundError: [^'`"\n]*['`"](\w[\w.]{0,99})['`"]""", re.ASCII)
_IMPORT_ERROR = re.compile(r"\b(?:Import|ModuleNotFound)Error: ")
_END_OF_BUILD = re.compile(r"\[end of output\]|as\s+a\s+build\s+dependency")  # as pip and uv report a failed build
_ADVICE = re.compile(r"""(?i)(?=\b(?:install|requires?)\s+(?:(?:the|-U|--upgrade)\s+)?['`"]?(\w[\w-]*))""")
_PIP_ADVICE = re.compile(
    r"""pip3? install (?:-U |--upgrade )?['"]?((?>\w(?:[\w.-]{0,99}\w)?)(?:\[[\w,-]+\])?)(?![+:/])""", re.ASCII
)
_FIRST_FRAME = re.compile(r'Traceback .*\n\s*File "/job/([\w/-]+)\.py"')
# Only those that the sandbox suggests, since others could make a rerun install a hostile worker's package.
_SETUP_OPTION = re.compile(r"--upgrade|--exclude [^!-].*|--env (UV_NO_SYNC=1|CUDA_VISIBLE_DEVICES=-1)")
_WITHOUT_ISOLATION = ("--env", "UV_NO_BUILD_ISOLATION=1", "--env", "PIP_NO_BUILD_ISOLATION=0")  # pip inverts it.
_PACKAGES_BY_NAME = {
    name.lower().replace("_", "-"): package
    for module, package in WELL_KNOWN_PACKAGES.items()
    for name in (module, package)
}
_KNOWN_ERRORS = {
    r"removed in the NumPy 2.0|numpy.dtype size changed": ("the script needs NumPy 1", "--with", "numpy<2"),
    r"(LR\w*|Restarts)\.__init__\(\) got an unexpected keyword argument 'verbose'": (
        "PyTorch 2.7 has removed the schedulers' `verbose`, so delete that argument or take an older one",
        "--with",
        "torch<2.7",
    ),
    r"by default with weights_only": ("if you trust its checkpoints", "--env", "TORCH_FORCE_NO_WEIGHTS_ONLY_LOAD=1"),
    r"Descriptors cannot (not )?be created directly": (
        "a package was written for protobuf 3",
        "--env",
        "PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION=python",
    ),
}


def result_hints(result: Result) -> list[str]:
    """Return the hints for a script whose result is on this machine. One that has succeeded gets none."""
    if not result.exit_code:
        return []
    job = result.name or result.job
    stored_result = read_stored_result(result.files.get("manifest"))
    is_setup = stored_result is not None and stored_result.exit.cause == "setup"
    if stored_result is not None and is_setup and (options := _setup_options(stored_result.exit.detail)):
        return [f"its packages could not be installed: {_rerun(job, *options)}"]
    with suppress(OSError), open(result.files.get("log", ""), "rb") as log:
        log.seek(max(0, os.fstat(log.fileno()).st_size - LOG_END_BYTES))
        return failure_hints(log.read().decode(errors="replace"), job)
    return []


def failure_hints(log_end: str, job: str) -> list[str]:
    """Return the hints for the end of a job's log."""
    text = _OVERCOME.split(_COLOUR.sub("", log_end))[-1]
    hints = [
        f"{problem}: {_rerun(job, *options)}"
        for pattern, (problem, *options) in _KNOWN_ERRORS.items()
        if re.search(pattern, text)
    ]
    if "relative import with no known parent" in text:
        hints.append(_relative_import_hint(text))
    return [*_package_hints(text, job), *hints]


def _package_hints(text: str, job: str) -> Iterator[str]:
    module = "".join(_FIRST_QUOTED_MODULE.findall(text)[-1:])
    message = "".join(_IMPORT_ERROR.split(text)[1:][-1:])  # the last import error, and the rest of the log
    package = WELL_KNOWN_PACKAGES.get(module, module)
    assumption = "" if module in WELL_KNOWN_PACKAGES else ", and its package is assumed to have the same name"
    folders = "".join(_FIRST_FRAME.findall(text)[-1:]).split("/")[:-1]  # those around the script
    advised_names = [name.lower().replace("_", "-") for name in _ADVICE.findall(message)]
    advised_packages = [*filter(None, map(_PACKAGES_BY_NAME.get, advised_names)), *_PIP_ADVICE.findall(message)]
    if module and "." not in module and _END_OF_BUILD.search(message):
        packages = {"torch": ["setuptools"], "pkg_resources": [package]}.get(module, [package, "setuptools"])
        options = (*_WITHOUT_ISOLATION, *(word for name in packages for word in ("--with", name)))
        yield f"a package's build imports {module}{assumption * (module != 'torch')}: {_rerun(job, *options)}"
    elif module in folders:  # A stranger may have published a package of that name.
        path = "/".join(["/job", *folders[: folders.index(module)]])
        yield f"the upload's {module} is not on Python's path: {_rerun(job, '--env', f'PYTHONPATH={path}')}"
    elif module in WELL_KNOWN_PACKAGES:
        yield f"the module {module} is missing: {_rerun(job, '--with', package)}"
    elif advised_packages:
        yield f"the error asks for {advised_packages[0]}: {_rerun(job, '--with', advised_packages[0])}"
    elif not module or any(re.search(pattern, message) for pattern in _KNOWN_ERRORS):
        return
    elif module.startswith("_") or module.partition(".")[0] in sys.stdlib_module_names:
        yield f"the job's Python lacks the module {module}"
    elif "." in module:
        yield f"the module {module} is missing, so the script may need another version of {module.partition('.')[0]}"
    else:
        yield f"the module {module} is missing{assumption}: {_rerun(job, '--with', package)}"


def _relative_import_hint(text: str) -> str:
    path = "".join(_FIRST_FRAME.findall(text)[-1:])
    if "/" not in path:
        return "a relative import works only in a package, so write the module's full name"
    command = shell_line("cyxnode", "submit", "script", "--", "python", "-m", path.replace("/", "."))
    return f"run it as a module, from the top of the upload: {command}"


def _setup_options(detail: str) -> list[str]:
    """Return the options with which the reason of a failed setup ends, or none if any of them is unknown."""
    _, has_options, text = detail.rpartition("; add ")
    try:
        words = shlex.split(text) if has_options else []
    except ValueError:
        return []
    remaining = iter(words)
    options = [word if word == "--upgrade" else f"{word} {next(remaining, '')}" for word in remaining]
    return words if all(map(_SETUP_OPTION.fullmatch, options)) else []


def _rerun(job: str, *options: str) -> str:
    return shell_line("cyxnode", "job", "rerun", job, *options)
