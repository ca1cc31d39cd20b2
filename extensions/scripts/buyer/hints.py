"""Suggests the option that mends a known error at the end of a failed script's log."""

from __future__ import annotations

import re

from ..sandbox.inside.imports import WELL_KNOWN_PACKAGES
from ..sandbox.inside.old_builds import OLD_BUILD_NOTICE

_COLOUR = re.compile(r"\x1b\[[\d;]*m")
_OVERCOME = re.compile(f"cyxnode: (?:The packages follow|{re.escape(OLD_BUILD_NOTICE)})")  # what ends earlier errors
_FIRST_QUOTED_MODULE = re.compile(r"""ModuleNotFoundError: [^'`"\n]*['`"](\w+)['`"]""")
_IMPORT_ERROR = re.compile(r"\b(?:Import|ModuleNotFound)Error: ")
_END_OF_BUILD = re.compile(r"\[end of output\]|as\s+a\s+build\s+dependency")  # as pip and uv report a failed build
_ADVICE = re.compile(r"""(?i)(?=\b(?:install|requires?)\s+(?:(?:the|-U|--upgrade)\s+)?['`"]?(\w[\w-]*))""")
_PACKAGES_BY_NAME = {
    name.lower().replace("_", "-"): package
    for module, package in WELL_KNOWN_PACKAGES.items()
    for name in (module, package)
}
_HINTS = {
    r"removed in the NumPy 2.0|numpy.dtype size changed": "the script needs NumPy 1: add --with 'numpy<2'",
    r"(LR\w*|Restarts)\.__init__\(\) got an unexpected keyword argument 'verbose'": (
        "PyTorch 2.7 has removed the schedulers' `verbose`: delete that argument, or add --with 'torch<2.7'"
    ),
    r"by default with weights_only": "if you trust its checkpoints: add --env TORCH_FORCE_NO_WEIGHTS_ONLY_LOAD=1",
    r"Descriptors cannot (not )?be created directly": (
        "a package was written for protobuf 3: add --env PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION=python"
    ),
    r"relative import with no known parent": "run it as a module: cyxnode submit script -- python -m PACKAGE.MODULE",
}


def failure_hints(log_end: str) -> list[str]:
    """Return the hints for a log. Only a well-known package is named, since a guess could be a stranger's."""
    text = _OVERCOME.split(_COLOUR.sub("", log_end))[-1]
    hints = [hint for pattern, hint in _HINTS.items() if re.search(pattern, text)]
    module = "".join(_FIRST_QUOTED_MODULE.findall(text)[-1:])
    message = "".join(_IMPORT_ERROR.split(text)[1:][-1:])  # the last import error, and the rest of the log
    if module and _END_OF_BUILD.search(message):
        command = "sh -c 'uv pip install --no-build-isolation PACKAGE && ...'"
        option = f"--with '{WELL_KNOWN_PACKAGES[module]}'" if module in WELL_KNOWN_PACKAGES else "it with --with"
        fix = f"install the package only in your command, as in {command}; if the job lacks {module}, add {option}"
        return [f"a package's build imports {module}: {fix}", *hints]
    advised_names = [name.lower().replace("_", "-") for name in _ADVICE.findall(message)]
    advised_package = next(filter(None, map(_PACKAGES_BY_NAME.get, advised_names)), None)
    if package := WELL_KNOWN_PACKAGES.get(module) or advised_package:
        return [f"a package is missing: add --with '{package}'", *hints]
    has_later_cause = any(re.search(pattern, message) for pattern in _HINTS)
    if not has_later_cause and ("ModuleNotFoundError" in text or "install " in message.lower()):
        return ["name the missing package: --with PACKAGE, or --with '.[EXTRA]'", *hints]
    return hints
