"""Decides whether a file that trains while it is loaded may go on, before its weights change.

A plain PyTorch script would do its whole training here, and then pay for a second one. A job file may train a little
on purpose, such as a teacher or a warm-up. The file goes on with a warning if it has a Trainer of transformers, or if
it defines a model and data and one of these holds:

- The step is outside any loop, or trains other weights than those of `model`.
- The file assigns a setting that it never reads, so it was written for cyxnode, and either the loop does not count the
  job's own epochs or steps, or it also trains weights outside `model`, such as the decoder of a pretraining.
"""

from __future__ import annotations

import ast
import dis
import warnings
from collections.abc import Collection, Mapping, Sequence
from functools import cached_property
from pathlib import Path
from types import FrameType
from typing import Any

from torch import Tensor, nn

from ...protocol.errors import LocalError
from ...scheduler.buyer.terms import TERMS
from ..trainers.discovery import TRAINER_LIBRARIES, imports_trainer
from ..trainers.frameworks import JOB_FILE_FIX, framework_among, framework_fix
from .aliases import setting_of
from .file_source import FileSource
from .recipe import warn
from .settings import JOB_NAMES, RECIPE_NAMES

PERMISSION = "allow_local_training"
"""The variable with which a file asks to train on this machine."""
_REQUIRED = frozenset({"model", "data"})


class OwnLoops:
    """Checks the training steps of one file. `overrides` names the settings that come from elsewhere."""

    def __init__(self, path: Path, overrides: Collection[str], *, only_warns: bool) -> None:
        self._path = path
        self._overridden_settings = set(map(setting_of, overrides))
        self._only_warns = only_warns
        self._has_warned = False

    def check_step(self, stack: Sequence[FrameType], weights: Sequence[Tensor]) -> None:
        """Raise LocalError if the step must not happen. `stack` ends with the file's outermost frame."""
        own_frames = [frame for frame in stack if frame.f_code.co_filename == str(self._path)]
        variables = own_frames[-1].f_globals
        if variables.get(PERMISSION) is True:
            return
        location = f"{self._path}:{own_frames[0].f_lineno}"
        framework = framework_among(map(_module_of, stack))
        if not (self._only_warns or self._has_trainer(variables) or self._prepares_job(stack, own_frames, weights)):
            message = (
                f"trains with {framework or 'a loop of its own'}, which would run on this machine and not on nodes"
            )
            fix = f"{JOB_FILE_FIX}; to train here first, write {PERMISSION} = True at the top"
            raise LocalError(message, field=location, fix=fix)
        if not self._has_warned:
            self._has_warned = True
            with warnings.catch_warnings(action="always"):  # Many scripts switch all warnings off.
                fix = f"remove it, or write {PERMISSION} = True at the top"
                warn(f"{location}: {framework or 'the file'} trains on this machine, in addition to the job: {fix}")

    def explain_missing(self, variables: Collection[str]) -> None:
        """Raise LocalError if the file defines no job, and has training code that did not run."""
        if not (missing_names := _REQUIRED - self._overridden_settings - set(map(setting_of, variables))):
            return
        if framework := framework_among(self._imported_names):
            fix = framework_fix(framework)
        elif any(isinstance(node, ast.Attribute) and node.attr == "backward" for node in self._nodes):
            fix = f"nodes do not run a script's own training loop: {JOB_FILE_FIX}"
        else:
            return
        raise LocalError(f"is not defined at the top level of {self._path}", field=max(missing_names), fix=fix)

    def _has_trainer(self, variables: Mapping[str, Any]) -> bool:
        return self._names_trainer or imports_trainer(variables)

    def _prepares_job(self, stack: Sequence[FrameType], own_frames: list[FrameType], weights: Sequence[Tensor]) -> bool:
        variables = own_frames[-1].f_globals
        names = {*variables, *self._overridden_settings, *self._top_level_names}
        if "*" not in names and not _REQUIRED.issubset(map(setting_of, names)):
            return False
        model = variables.get("model", variables.get("MODEL"))
        if not isinstance(model, nn.Module) or set(weights).isdisjoint(model.parameters()):
            return True
        if not any(_is_in_loop(frame) for frame in stack if not _module_of(frame).startswith("torch.")):
            return True
        counts_epochs = any(frame.f_lineno in self._epoch_loop_lines for frame in own_frames)
        trains_only_model = set(weights).issubset(model.parameters())
        return self._has_unread_setting and not (counts_epochs and trains_only_model)

    @cached_property
    def _source(self) -> FileSource:
        return FileSource(self._path)

    @cached_property
    def _nodes(self) -> list[ast.AST]:
        return list(ast.walk(self._source.tree))

    @cached_property
    def _imported_names(self) -> list[str]:
        """The dotted name of everything that the file imports."""
        imports = (node for node in self._nodes if isinstance(node, ast.Import | ast.ImportFrom))
        return [f"{getattr(node, 'module', '')}.{alias.name}".lstrip(".") for node in imports for alias in node.names]

    @cached_property
    def _names_trainer(self) -> bool:
        attributes = (ast.unparse(node) for node in self._nodes if isinstance(node, ast.Attribute))
        names = (*self._imported_names, *attributes)
        return any(name.startswith(TRAINER_LIBRARIES) and name.endswith(("Trainer", "*")) for name in names)

    @cached_property
    def _top_level_names(self) -> set[str]:
        """The global names that the file assigns, also after the step. "*" stands for those of a star import."""
        code = compile(self._source.tree, self._path, "exec", dont_inherit=True)
        names = {step.argval for step in dis.get_instructions(code) if step.opname in ("STORE_NAME", "STORE_GLOBAL")}
        return names | {"*" for name in self._imported_names if name.endswith("*")}

    @cached_property
    def _has_unread_setting(self) -> bool:
        unread_names = self._source.assigned_names - self._source.read_names
        return not {*JOB_NAMES, *RECIPE_NAMES, *TERMS}.isdisjoint(map(setting_of, unread_names))

    @cached_property
    def _epoch_loop_lines(self) -> set[int]:
        """The lines within loops such as `for epoch in range(epochs)`."""
        lines = set[int]()
        for loop in (node for node in self._nodes if isinstance(node, ast.For)):
            settings = {setting_of(node.id) for node in ast.walk(loop.iter) if isinstance(node, ast.Name)}
            if settings & {"epochs", "max_steps"}:
                lines.update(range(loop.lineno, (loop.end_lineno or loop.lineno) + 1))
        return lines


def _module_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))


def _is_in_loop(frame: FrameType) -> bool:
    """Return whether a backward jump leads over the instruction that a frame is running."""
    jumps = (step for step in dis.get_instructions(frame.f_code) if step.opcode in dis.hasjrel)
    return any(jump.argval <= frame.f_lasti <= jump.offset for jump in jumps)
