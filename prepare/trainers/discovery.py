"""Tells a job file from a script that trains with a Trainer, and runs either as far as a job needs."""

from __future__ import annotations

import inspect
import linecache
import re
import sys
import traceback
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import torch

from ...common.screen import print_notes
from ...protocol.errors import LocalError
from ..capture.places import is_user_file
from .script import Script, StepCheck

TRAINER_LIBRARIES = ("transformers", "trl", "sentence_transformers")
_TRAINER_LIBRARY = re.compile(rf"\b(from|import) +({'|'.join(TRAINER_LIBRARIES)})\b".encode())
_CALLS_TRAINER = re.compile(rb"[Tt]rainer\w*(\(.*\))?\.train\(|Trainer\((?s:.*)\.train\(")
_SUBMITS_JOBS = re.compile(rb"cyxnode\.(train|finetune|Client)\b|from cyxnode\b|import cyxnode as")


def run_file(path: Path, arguments: Sequence[str], load: Callable[..., Any], check_step: StepCheck) -> Script:
    """Run a file to its end or to `trainer.train()`. Raises LocalError.

    A job file's `if __name__ == "__main__"` block never runs. A Trainer's script usually trains there, so it is run
    again as `__main__` once it has turned out not to be a job file. In such a script, `load` replaces
    `from_pretrained`.
    """
    try:
        source = path.read_bytes()
    except OSError as error:
        raise LocalError(f"cannot be read: {error.strerror}", field=str(path), fix="check its permissions") from error
    names_trainer = b"Trainer" in source and _TRAINER_LIBRARY.search(source) is not None
    script = _start(path, "job", arguments, load if names_trainer and b".train(" in source else None, check_step)
    if script.trainer is not None or b"__main__" not in source or _SUBMITS_JOBS.search(source):
        return script
    names = {name.lower() for name in script.variables}
    if names >= {"model", "data"}:
        if names_trainer and _CALLS_TRAINER.search(source):
            fix = "rename data to train with the Trainer, or else remove the Trainer"
            raise LocalError("defines model and data, and also trains with a Trainer", field=str(path), fix=fix)
    elif names_trainer or ("model" not in names and imports_trainer(script.variables)):
        script = _start(path, "__main__", arguments, load, check_step)
    return script


def _start(
    path: Path, name: str, arguments: Sequence[str], load: Callable[..., Any] | None, check_step: StepCheck
) -> Script:
    """Start a script. If it refuses to run without a GPU, start it again and let it find one.

    A script that has a fallback for the CPU keeps using it, as it did with earlier releases.
    """
    script = Script(path, name, arguments, load, check_step)
    try:
        script.start()
    except LocalError as error:
        if load is None or torch.cuda.is_available() or not _demands_gpu(error.__cause__):
            raise
        print_notes(["the script has stopped without a GPU, so it runs again with torch.cuda.is_available() true"])
        script = Script(path, name, arguments, load, check_step, reports_gpu=True)
        script.start()
    return script


def _demands_gpu(error: BaseException | None) -> bool:
    """Return whether the user's own code has given up, in a file that looks for a GPU."""
    if not isinstance(error, AssertionError | RuntimeError | OSError | ValueError | SystemExit):
        return False
    filename = traceback.extract_tb(error.__traceback__)[-1].filename
    return is_user_file(filename) and "cuda.is_available" in "".join(linecache.getlines(filename))


def imports_trainer(variables: Mapping[str, Any]) -> bool:
    """Return whether a script takes something from a module of the user's that has a Trainer class."""
    if (library := sys.modules.get("transformers.trainer")) is None:
        return False
    modules = filter(None, map(inspect.getmodule, variables.values()))
    return any(
        isinstance(value, type) and library.Trainer in value.__mro__
        for module in modules
        if is_user_file(vars(module).get("__file__") or "<frozen>")
        for value in vars(module).values()
    )
