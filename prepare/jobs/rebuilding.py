"""Runs a job file a second time, to find the tensors of its model that differ from one run to the next.

Nothing else tells a random layer from one that the file has seeded or computed. Loaded ones need no second run.
"""

from __future__ import annotations

import io
import sys
import warnings
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, redirect_stderr, redirect_stdout
from pathlib import Path
from types import ModuleType

import torch
from torch import Tensor, nn

from ...protocol.errors import LocalError
from ..attributes import temporary_attributes
from ..capture.loaded_tensors import LoadedTensors
from ..capture.placeholders import has_values
from ..capture.places import is_user_file
from ..trainers.discovery import run_file
from .frozen_record import new_seed, seeded
from .restoring import restoring_files
from .script_loading import load_for_nodes


class Rebuilder:
    """Builds a job file's model again. Create it before the file's first run, which may import the user's modules."""

    def __init__(self, path: Path, arguments: Sequence[str] = ()) -> None:
        self._path = path
        self._arguments = arguments
        self._earlier_modules = set(sys.modules)
        self.loaded = LoadedTensors()
        """What the first run has read from files. Wrap that run in its `recording`."""

    def model(self, *, with_other_seeds: bool = False) -> nn.Module | LocalError:
        """Return a new model, or the error if the file trains by itself or fails when it is run twice.

        `with_other_seeds` also changes the seeds that the file gives to PyTorch.
        """
        manual_seed = torch.manual_seed
        with ExitStack() as stack:
            stack.enter_context(seeded(new_seed()))
            stack.enter_context(self._importing_again())
            stack.enter_context(restoring_files())
            stack.enter_context(temporary_attributes([sys], stdin=io.StringIO()))  # Nobody would see the prompt.
            stack.enter_context(warnings.catch_warnings(action="ignore"))
            stack.enter_context(redirect_stdout(_discarding_stream()))
            stack.enter_context(redirect_stderr(_discarding_stream()))
            if with_other_seeds:
                owners = (torch, torch.random)
                stack.enter_context(temporary_attributes(owners, manual_seed=lambda seed: manual_seed(int(seed) ^ 1)))
            try:
                script = run_file(self._path, self._arguments, load_for_nodes, _stop_training)
            except LocalError as error:
                return error.with_traceback(None)
        variables = script.variables
        model = variables.get("model", variables.get("MODEL")) if script.trainer is None else script.trainer.model
        return model if isinstance(model, nn.Module) else LocalError("defines no model", field=str(self._path), fix="")

    @contextmanager
    def _importing_again(self) -> Iterator[None]:
        """Hide the user's modules that the first run has imported, since one of them may hold the model."""
        names = [name for name in sys.modules.keys() - self._earlier_modules if _is_users(sys.modules[name])]
        modules = {name: sys.modules.pop(name) for name in names}
        try:
            yield
        finally:
            sys.modules.update(modules)


def differing_names(tensors: Mapping[str, Tensor], rebuilt: Mapping[str, Tensor]) -> list[str]:
    """Return the names of the `tensors` whose values the `rebuilt` ones do not have."""
    return [name for name, tensor in tensors.items() if name not in rebuilt or not _is_equal(tensor, rebuilt[name])]


def _is_equal(first: Tensor, second: Tensor) -> bool:
    if not has_values(second):  # It stays in its file, so it is the same in each run.
        return True
    first, second = (tensor.detach().cpu().to_dense() for tensor in (first, second))
    second = second.to(first.dtype)
    return torch.equal(first, second) or (first.shape == second.shape and torch.allclose(first, second, 0, 0, True))


def _is_users(module: object) -> bool:
    filename = vars(module).get("__file__") if isinstance(module, ModuleType) else None
    is_source = isinstance(filename, str) and filename.endswith(".py") and Path(filename).is_file()
    return is_source and is_user_file(str(filename))


def _discarding_stream() -> io.TextIOWrapper:
    return io.TextIOWrapper(io.BytesIO(), encoding="utf-8", errors="replace")


def _stop_training(*_: object) -> None:
    raise LocalError("trains by itself, which is not repeated", field="the file", fix="")
