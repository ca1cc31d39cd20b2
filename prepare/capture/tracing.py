"""Traces a user's step into a graph of ATen operations, each annotated with its source line.

Steps are traced with fixed shapes and above autograd. Decomposing them would lose fused kernels and change rounding. A
step that computes gradients itself (physics-informed losses, gradient penalties) or uses `torch.func` is traced below
autograd instead. There its backward pass consists of ordinary operations, which can be differentiated again.
Untraceable code is rejected with its source line and a suggested fix.
"""

from __future__ import annotations

import gc
import logging
import sys
import threading
import warnings
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr
from typing import Any, TextIO, cast

import torch
from torch import Tensor, fx
from torch._decomp import decomposition_table
from torch._export.utils import _compiling_state_context
from torch.distributions import Distribution
from torch.func import functional_call
from torch.fx import traceback as fx_traceback
from torch.fx.experimental.proxy_tensor import make_fx
from torch.fx.experimental.symbolic_shapes import GuardOnDataDependentSymNode
from torch.utils import _pytree as pytree

from ...executor.program.operations import operations
from ...protocol.causes import headline_of
from ...protocol.errors import LocalError
from .flattening import name_of
from .following import FUNCTION, AnnotatedStep, AsksForGradients
from .operator_hints import data_dependent
from .places import error_location
from .questions import Answers
from .step import TrainingStep
from .traced import TracedStep, annotations_of


def trace(step: TrainingStep, batch: dict[str, Tensor], answers: Answers) -> TracedStep:
    """Trace one step, replaying the `answers` recorded in an eager run of it. Raises LocalError."""
    with quietly_exporting(), fx_traceback.preserve_node_meta():
        try:
            try:
                return _trace(AnnotatedStep(step, answers, above=True), batch)
            except AsksForGradients:
                return _trace(AnnotatedStep(step, answers, above=False), batch)
        except LocalError:
            raise
        except GuardOnDataDependentSymNode as error:
            raise data_dependent(error_location(error, step.module)) from error
        except Exception as error:
            raise _tracing_error(error, step) from error


def _trace(step: AnnotatedStep, batch: dict[str, Tensor]) -> TracedStep:
    step_tensors = {**dict(step.named_parameters()), **dict(step.named_buffers())}
    tree_specs: list[Any] = []

    def run(tensors: dict[str, Tensor], columns: dict[str, Tensor]) -> list[Any]:
        flat, tree_spec = pytree.tree_flatten(functional_call(step, tensors, (columns,)))
        tree_specs.append(tree_spec)
        return flat

    decompositions = {} if step.above else _unsupported_decompositions()
    graph = make_fx(run, decompositions, "fake", pre_dispatch=step.above, _allow_non_fake_inputs=True)(
        step_tensors, batch
    )
    if not step.above:
        _remove_internal_detaches(graph)
    constants = {node.target: getattr(graph, node.target) for node in graph.graph.nodes if node.op == "get_attr"}
    return TracedStep(graph, [*step_tensors, *[None] * len(batch)], {**step_tensors, **constants}, tree_specs[-1])


def _unsupported_decompositions() -> dict[Any, Any]:
    """Return PyTorch's decompositions for the operators that nodes do not support."""
    return {
        operator: decomposition
        for operator, decomposition in decomposition_table.items()
        if name_of(operator) not in operations()
    }


def _remove_internal_detaches(graph: fx.GraphModule) -> None:
    """Remove the `detach` calls that autograd inserted for its saved tensors, so that gradients flow through."""
    for node in list(graph.graph.nodes):
        if node.target is torch.ops.aten.detach.default and "detach" not in str(annotations_of(node).get(FUNCTION)):
            node.replace_all_uses_with(node.args[0])
            graph.graph.erase_node(node)


def _tracing_error(error: Exception, step: TrainingStep) -> LocalError:
    text = str(error)
    field = error_location(error, step.module)
    if ".numpy()" in text:
        return LocalError(
            "converts a tensor to Python or numpy values", field=field, fix="compute with torch functions"
        )
    message = f"cannot be traced by PyTorch: {headline_of(error)}"
    return LocalError(message, field=field, fix="write it with plain PyTorch functions")


class _ThreadMutedStream:
    """Wraps a stream to discard the writes of the creating thread, while other threads can still write."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream
        self._thread = threading.get_ident()

    def write(self, text: str) -> int:
        return len(text) if threading.get_ident() == self._thread else self._stream.write(text)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)


@contextmanager
def quietly_exporting() -> Iterator[None]:
    """Configure PyTorch for fast and silent tracing.

    Its logs and warnings are meant for PyTorch's developers. Distributions skip argument validation, which the eager
    run has already done.
    """
    previous_log_level = logging.root.manager.disable
    logging.disable(logging.CRITICAL)
    was_validating = Distribution._validate_args
    Distribution.set_default_validate_args(False)
    was_collecting = gc.isenabled()
    omitted_stack_traces = fx.config.do_not_emit_stack_traces
    gc.disable()  # Garbage collection would take a quarter of the tracing time and find nothing.
    # Stack traces would take a third of the time, and our annotations are more useful.
    fx.config.do_not_emit_stack_traces = True
    # In this state, libraries choose their traceable code paths.
    exporting = cast(Any, _compiling_state_context)()
    try:
        with exporting, warnings.catch_warnings(), redirect_stderr(cast(Any, _ThreadMutedStream(sys.stderr))):
            warnings.simplefilter("ignore")
            yield
    finally:
        logging.disable(previous_log_level)
        Distribution.set_default_validate_args(was_validating)
        fx.config.do_not_emit_stack_traces = omitted_stack_traces
        if was_collecting:
            gc.enable()
