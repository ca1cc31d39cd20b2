"""Classifies a Trainer's callbacks, none of which can run on a node.

Early stopping and two loggers have equivalents in a job. Any other callback is reported if its code only observes the
training, and refused if it may steer it. That is judged from the names in its code.
"""

from __future__ import annotations

import dis
import inspect
from collections.abc import Iterator
from dataclasses import fields
from types import CodeType
from typing import Any

from ...protocol.errors import LocalError

_LIBRARIES = ("transformers", "sentence_transformers")
_REPORTERS = {"TensorBoardCallback": "tensorboard", "WandbCallback": "wandb"}
_REPLACED = frozenset(
    {
        "DefaultFlowCallback", "ProgressCallback", "PrinterCallback", "NotebookProgressCallback",
        "EarlyStoppingCallback", "JITCheckpointCallback", "_OptimizerZeroGradCallback", *_REPORTERS,
    }
)  # fmt: skip
_REPORTING_HOOKS = frozenset(
    {"on_log", "on_evaluate", "on_prediction_step", "on_save", "on_push_begin", "on_train_end"}
)
_LOCAL_HOOKS = frozenset({"on_init_end", "on_predict"})  # The Trainer calls these outside of training.
_STEERING_NAMES = frozenset(
    {
        "should_training_stop", "should_epoch_stop", "requires_grad", "param_groups", "step", "load_state_dict", "data",
        "grad", "train_dataset", "setattr",
    }
)  # fmt: skip
_OBSERVING_NAMES = frozenset(
    {
        "print", "len", "int", "float", "str", "round", "min", "max", "sum", "format", "get", "items", "append", "time",
        "perf_counter", "monotonic", "logging", "logger", "info", "debug", "warning", "write", "flush", "gc", "collect",
        "torch", "cuda", "is_available", "empty_cache", "memory_allocated", "max_memory_allocated", "should_log",
        "should_save", "should_evaluate",
    }
)  # fmt: skip


def check_callbacks(trainer: Any) -> list[str]:
    """Return a warning for each callback that is not called. Raises LocalError if one may change the weights."""
    warnings = []
    for callback in trainer.callback_handler.callbacks:
        name = type(callback).__name__
        if _is_from_library(callback):
            if name in _REPLACED or name.endswith("ModelCardCallback"):
                continue
        elif reason := next(_reasons_to_refuse(callback, trainer), None):
            fix = f"remove it from the callbacks, or call trainer.remove_callback({name})"
            raise LocalError(f"may change the training ({reason}), and nodes run no callback", field=name, fix=fix)
        warnings.append(f"the callback {name} is not called during training")
    return warnings


def library_callback(trainer: Any, name: str) -> Any:
    """Return the Trainer's callback of the transformers class `name`, or None."""
    callbacks = filter(_is_from_library, trainer.callback_handler.callbacks)
    return next((callback for callback in callbacks if type(callback).__name__ == name), None)


def reporters_of(trainer: Any) -> list[str]:
    """Return the job's `report_to`, for the Trainer's logging callbacks that have an equivalent."""
    return [reporter for name, reporter in _REPORTERS.items() if library_callback(trainer, name)]


def _is_from_library(callback: object) -> bool:
    return type(callback).__module__.partition(".")[0] in _LIBRARIES


def _reasons_to_refuse(callback: Any, trainer: Any) -> Iterator[str]:
    """Yield the uses of names by which a callback may steer the training.

    A reporting hook may use any name that is not known to steer. A hook around steps or epochs may use only those that
    are known to observe.
    """
    observing_names = _OBSERVING_NAMES | {field.name for field in fields(trainer.state)}
    observing_names |= {name for name, value in vars(callback).items() if isinstance(value, int | float | str | list)}
    for hook in dir(callback):
        if not hook.startswith("on_") or hook in _LOCAL_HOOKS or not callable(getattr(callback, hook)):
            continue
        code = _code_of(getattr(callback, hook))
        if code is None:
            yield f"{hook} is not a plain function"
            continue
        for name, is_assigned in _names_in(code, callback, set()):
            is_in_place = name.endswith("_") and not name.endswith("__")
            if name in observing_names or (not is_assigned and hasattr(trainer.args, name)):
                continue
            if hook not in _REPORTING_HOOKS or name in _STEERING_NAMES or is_in_place or is_assigned:
                yield f"{hook} uses {name}"


def _code_of(function: Any) -> CodeType | None:
    return getattr(inspect.unwrap(function), "__code__", None)


def _names_in(code: CodeType, callback: Any, visited: set[CodeType]) -> Iterator[tuple[str, bool]]:
    """Yield each attribute and outer variable that the code uses, and whether it is assigned.

    The callback's own methods are followed, and assignments to its own attributes are left out.
    """
    if code in visited:
        return
    visited.add(code)
    inner_code = [constant for constant in code.co_consts if isinstance(constant, CodeType)]
    previous: Any = None
    for instruction in dis.get_instructions(code):
        name = instruction.argval
        is_assigned = instruction.opname.startswith("STORE")
        if instruction.opcode in dis.hasname or (instruction.opcode in dis.hasfree and name in code.co_freevars):
            methods = [_code_of(vars(kind).get(name)) for kind in type(callback).__mro__]
            inner_code += filter(None, methods)
            if not any(methods) and not (is_assigned and previous == "self"):
                yield name, is_assigned
        previous = name[-1] if isinstance(name, tuple) and name else name  # One instruction may load two variables.
    for inner in inner_code:
        yield from _names_in(inner, callback, visited)
