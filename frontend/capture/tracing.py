"""A user's step as a graph of ATen operations, each with the line that it came from.

Traced with fixed shapes, and as PyTorch's own autograd sees it. Decompositions would lose the fused kernels, and with
them the bits. A step that asks for gradients itself, as equations of physics do, and penalties on a slope, or that uses
`torch.func`, is traced below autograd: there the backward pass is operations like others, which can be differentiated
once more. What cannot be traced is refused with the line, and with what to write instead.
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
from torch.distributions import Distribution
from torch.func import functional_call
from torch.fx import traceback as notes
from torch.fx.experimental.proxy_tensor import make_fx
from torch.fx.experimental.symbolic_shapes import GuardOnDataDependentSymNode
from torch.utils import _pytree as pytree

from ...executor.program.operations import operations
from ...protocol.causes import headline_of
from ...protocol.errors import LocalError
from .flattening import name_of
from .following import FUNCTION, AsksForGradients, FollowedStep
from .operator_hints import data_dependent
from .places import place_of
from .questions import Answers
from .step import TrainingStep
from .traced import Traced, noted


def trace(step: TrainingStep, batch: dict[str, Tensor], answers: Answers) -> Traced:
    """The graph of one step, which was done before with these `answers`. Raises LocalError."""
    with quietly_exporting(), notes.preserve_node_meta():
        try:
            try:
                return _trace(FollowedStep(step, answers, above=True), batch)
            except AsksForGradients:
                return _trace(FollowedStep(step, answers, above=False), batch)
        except LocalError:
            raise
        except GuardOnDataDependentSymNode as error:
            raise data_dependent(place_of(error, step.module)) from error
        except Exception as error:
            raise _untraceable(error, step) from error


def _trace(step: FollowedStep, batch: dict[str, Tensor]) -> Traced:
    held = {**dict(step.named_parameters()), **dict(step.named_buffers())}
    shapes: list[Any] = []

    def run(tensors: dict[str, Tensor], columns: dict[str, Tensor]) -> list[Any]:
        flat, shape = pytree.tree_flatten(functional_call(step, tensors, (columns,)))
        shapes.append(shape)
        return flat

    parts = {} if step.above else _unknown_to_nodes()
    graph = make_fx(run, parts, "fake", pre_dispatch=step.above, _allow_non_fake_inputs=True)(held, batch)
    if not step.above:
        _mend(graph)
    constants = {node.target: getattr(graph, node.target) for node in graph.graph.nodes if node.op == "get_attr"}
    return Traced(graph, [*held, *[None] * len(batch)], {**held, **constants}, shapes[-1])


def _unknown_to_nodes() -> dict[Any, Any]:
    """Operations that autograd calls and no node has, each with the way to write it with others."""
    return {one: way for one, way in decomposition_table.items() if name_of(one) not in operations()}


def _mend(graph: fx.GraphModule) -> None:
    """Let gradients through where autograd made copies for its own use."""
    for node in list(graph.graph.nodes):
        if node.target is torch.ops.aten.detach.default and "detach" not in str(noted(node).get(FUNCTION)):
            node.replace_all_uses_with(node.args[0])
            graph.graph.erase_node(node)


def _untraceable(error: Exception, step: TrainingStep) -> LocalError:
    text = str(error)
    field = place_of(error, step.module)
    if ".numpy()" in text:
        return LocalError(
            "converts a tensor to Python or numpy values", field=field, fix="compute with torch functions"
        )
    message = f"cannot be traced by PyTorch: {headline_of(error)}"
    return LocalError(message, field=field, fix="write it with plain PyTorch functions")


class _Hushed:
    """Standard error without what one thread writes: others may have something to say meanwhile."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream
        self._thread = threading.get_ident()

    def write(self, text: str) -> int:
        return len(text) if threading.get_ident() == self._thread else self._stream.write(text)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)


@contextmanager
def quietly_exporting() -> Iterator[None]:
    """What PyTorch writes while it traces is for its own authors; what distributions check was checked already."""
    silent = logging.root.manager.disable
    logging.disable(logging.CRITICAL)
    checked = Distribution._validate_args
    Distribution.set_default_validate_args(False)
    collecting = gc.isenabled()
    stacks = fx.config.do_not_emit_stack_traces
    flags = torch.compiler._is_compiling_flag, torch.compiler._is_exporting_flag
    gc.disable()  # a quarter of the time would go into looking for garbage where there is none
    fx.config.do_not_emit_stack_traces = True  # a third of the time, and our own notes say more
    torch.compiler._is_compiling_flag = torch.compiler._is_exporting_flag = True  # libraries take their plain ways
    try:
        with warnings.catch_warnings(), redirect_stderr(cast(Any, _Hushed(sys.stderr))):
            warnings.simplefilter("ignore")
            yield
    finally:
        logging.disable(silent)
        Distribution.set_default_validate_args(checked)
        fx.config.do_not_emit_stack_traces = stacks
        torch.compiler._is_compiling_flag, torch.compiler._is_exporting_flag = flags
        if collecting:
            gc.enable()
