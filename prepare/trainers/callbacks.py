"""Classifies a Trainer's callbacks, none of which can run on a node.

Early stopping and two loggers have equivalents in a job. Any other callback is reported if its code only observes the
training, and refused if it may steer it. That is judged from the names in its code.
"""

from __future__ import annotations

import dis
import inspect
from collections.abc import Collection, Iterator, Mapping
from dataclasses import fields
from itertools import filterfalse, pairwise
from types import CodeType, FunctionType, MethodType
from typing import Any

from ...protocol.errors import LocalError
from ..capture.places import is_user_file
from ..capture.python_state import PythonState
from ..capture.step import Loss, TrainingStep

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
_REPORTING_FLAGS = frozenset({"should_log", "should_save", "should_evaluate"})
_STEERING_NAMES = frozenset(
    {
        "should_training_stop", "should_epoch_stop", "requires_grad", "param_groups", "step", "load_state_dict", "data",
        "grad", "train_dataset", "setattr",
    }
)  # fmt: skip
_CHANGING_METHODS = frozenset(
    {"append", "extend", "insert", "add", "update", "pop", "remove", "clear", "set_epoch", "set_transform"}
)
_OBSERVING_NAMES = frozenset(
    {
        "print", "len", "int", "float", "str", "round", "min", "max", "sum", "format", "get", "items", "append", "time",
        "perf_counter", "monotonic", "logging", "logger", "info", "debug", "warning", "write", "flush", "gc", "collect",
        "torch", "cuda", "is_available", "empty_cache", "memory_allocated", "max_memory_allocated",
    }
)  # fmt: skip


def check_callbacks(trainer: Any) -> list[str]:
    """Return a warning for each callback that is not called. Raises LocalError if one may change the weights."""
    warnings = []
    for callback in trainer.callback_handler.callbacks:
        name = type(callback).__name__
        if _is_from_library(callback):
            if _is_replaced(callback):
                continue
        elif reason := next(_reasons_to_refuse(callback, trainer), None):
            fix = f"call trainer.remove_callback({name}); a collator or dataset can read trainer.state.epoch itself"
            raise LocalError(f"may change the training ({reason}), and nodes run no callback", field=name, fix=fix)
        warnings.append(f"the callback {name} is not called during training")
    return warnings


def check_loss_reads_no_callback(trainer: Any, step: Loss) -> None:
    """Raise LocalError if the loss can reach one of the user's callbacks, whose attributes would never change."""
    reachable = PythonState(TrainingStep(trainer.model, step, paired=False)).objects
    for callback in trainer.callback_handler.callbacks:
        if id(callback) in reachable and not _is_from_library(callback):
            fix = "keep the changing value in a buffer of the model, and update it in the loss"
            message = "can be read by the loss, and nodes run no callback"
            raise LocalError(message, field=type(callback).__name__, fix=fix)


def check_batches_read_no_callback(trainer: Any, loader: Any) -> None:
    """Raise LocalError if one of the user's callbacks may change what the collator, dataset or sampler reads."""
    if not (callbacks := list(filterfalse(_is_from_library, trainer.callback_handler.callbacks))):
        return
    transform = getattr(trainer.train_dataset, "_format_kwargs", None)  # of a `datasets.Dataset`
    batch_sampler = getattr(loader, "batch_sampler", None)
    sampler = getattr(batch_sampler, "sampler", None)
    reachable = PythonState((trainer.data_collator, trainer.train_dataset, transform, batch_sampler, sampler)).objects
    methods = (value for _, value in reachable.values() if isinstance(value, FunctionType))
    setters = {method.__name__ for method in methods if _sets_attribute(method)}
    for callback in callbacks:
        if reason := next(_changes_to(reachable, setters, callback), None):
            fix = "remove it, and let the collator or dataset read trainer.state.global_step or trainer.state.epoch"
            message = f"may change the batches ({reason}), and nodes run no callback"
            raise LocalError(message, field=type(callback).__name__, fix=fix)


def _sets_attribute(function: FunctionType) -> bool:
    """Return whether a function is a method of the user's that changes an object after it was built."""
    code = function.__code__
    is_method = is_user_file(code.co_filename) and code.co_varnames[:1] == ("self",) and code.co_name[:2] != "__"
    return is_method and any(instruction.opname == "STORE_ATTR" for instruction in dis.get_instructions(code))


def _changes_to(reachable: Collection[int], setters: Collection[str], callback: Any) -> Iterator[str]:
    """Yield the ways in which a callback may change the objects whose ids are `reachable`."""
    if id(callback) in reachable:
        yield "they can read its attributes"
    objects = PythonState(callback).objects.values()
    shared_names = {name.rpartition(".")[2] for name, value in objects if id(value) in reachable}
    for function in (value for _, value in objects if isinstance(value, FunctionType)):
        if id(function) in reachable or function.__name__ in ("__init__", *_LOCAL_HOOKS):
            continue
        if is_user_file(function.__code__.co_filename):
            yield from (f"{function.__name__} uses {name}" for name in function.__code__.co_names if name in setters)
            for name in _changed_containers(function.__code__):
                if name in shared_names:
                    yield f"{function.__name__} changes {name}"


def _changed_containers(code: CodeType) -> Iterator[str]:
    """Yield each variable or attribute that is used as in `stage["length"] += 1` or `stages.append(1)`."""
    steps = list(dis.get_instructions(code))
    for container, key, use in zip(steps, steps[1:], steps[2:], strict=False):
        is_item_assigned = use.opname == "STORE_SUBSCR" or (use.opname == "COPY" and use.arg == 2)
        is_changed_by_method = key.opcode in dis.hasname and key.argval in _CHANGING_METHODS
        if container.opname.startswith("LOAD") and (is_item_assigned or is_changed_by_method):
            yield str(container.argval)


def library_callback(trainer: Any, name: str) -> Any:
    """Return the Trainer's callback of the transformers class `name`, or None."""
    callbacks = filter(_is_from_library, trainer.callback_handler.callbacks)
    return next((callback for callback in callbacks if type(callback).__name__ == name), None)


def reporters_of(trainer: Any) -> list[str]:
    """Return the job's `report_to`, for the Trainer's logging callbacks that have an equivalent."""
    return [reporter for name, reporter in _REPORTERS.items() if library_callback(trainer, name)]


def _is_from_library(callback: object) -> bool:
    """Return whether a callback is one of transformers' own, or a harmless one of sentence-transformers."""
    library = type(callback).__module__.partition(".")[0]
    return library == "transformers" or (library == "sentence_transformers" and _is_replaced(callback))


def _is_replaced(callback: object) -> bool:
    name = type(callback).__name__
    return name in _REPLACED or name.endswith("ModelCardCallback")


def _reasons_to_refuse(callback: Any, trainer: Any) -> Iterator[str]:
    """Yield the uses of names by which a callback may steer the training.

    A reporting hook may use any name that is not known to steer. A hook around steps or epochs may use only those that
    are known to observe.
    """
    observing_names = _OBSERVING_NAMES | {field.name for field in fields(trainer.state)}
    observing_names |= {field.name for field in fields(trainer.args)}
    for hook in dir(callback):
        if not hook.startswith("on_") or hook in _LOCAL_HOOKS or not callable(getattr(callback, hook)):
            continue
        function = inspect.unwrap(getattr(callback, hook))
        if not hasattr(function, "__code__"):
            yield f"{hook} is not a plain function"
            continue
        for name, is_assigned in _names_in(function.__code__, function.__globals__, callback, set()):
            is_in_place = name.endswith("_") and not name.endswith("__")
            if name in _STEERING_NAMES or is_in_place or (is_assigned and name not in _REPORTING_FLAGS):
                yield f"{hook} {'sets' if is_assigned else 'uses'} {name}"
            elif hook not in _REPORTING_HOOKS and name not in observing_names | _REPORTING_FLAGS:
                yield f"{hook} uses {name}"


def _names_in(
    code: CodeType, variables: Mapping[str, Any], callback: Any, visited: set[CodeType]
) -> Iterator[tuple[str, bool]]:
    """Yield each attribute and outer variable that the code uses, and whether it is assigned.

    The callback's methods and the user's functions among the global `variables` are followed. The callback's own
    numbers, strings and lists are left out.
    """
    if code in visited:
        return
    visited.add(code)
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _names_in(constant, variables, callback, visited)
    for previous, instruction in pairwise(dis.get_instructions(code)):
        name = instruction.argval
        is_outer_variable = instruction.opcode in dis.hasfree and name in code.co_freevars
        if instruction.opcode not in dis.hasname and not is_outer_variable:
            continue
        value = variables.get(name) if instruction.opname == "LOAD_GLOBAL" else None
        if _is_own_attribute(previous, instruction, callback):
            value = getattr(callback, name, None)
            if isinstance(value, int | float | str | list | None):
                continue
        if isinstance(value, FunctionType | MethodType):
            function = inspect.unwrap(value)
            if hasattr(function, "__code__") and is_user_file(function.__code__.co_filename):
                yield from _names_in(function.__code__, function.__globals__, callback, visited)
                continue
        yield name, instruction.opname.startswith("STORE")


def _is_own_attribute(previous: dis.Instruction, instruction: dis.Instruction, callback: Any) -> bool:
    """Return whether an instruction reads or writes an attribute of `self`."""
    if not instruction.opname.endswith(("_ATTR", "_METHOD")):
        return False
    if previous.opname in ("COPY", "SWAP"):  # These precede the two accesses of `self.count += 1`.
        return hasattr(callback, instruction.argval)
    return previous.argrepr.split(", ")[-1] == "self"  # One instruction may load two variables.
