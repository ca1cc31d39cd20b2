"""`capture`: any PyTorch module with its loss becomes a program that nodes can run, and the tensors that belong to it.

First the user's own code does two steps, then both of its graphs are traced, then the program does the same two
steps. What is wrong is a LocalError with the line of the user's code, before any money moves.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

import msgspec
import torch
from torch import Tensor, nn

from ...executor.program.check import read_program
from ...executor.program.document import ProgramDocument, encode_document
from ...protocol.errors import LocalError
from ...protocol.units import Precision
from .autocast import following_autocast
from .carried_state import StateWatch
from .casting import in_precision
from .comparison import compare_evaluation, compare_training
from .decomposing import decompose, may_decompose
from .encoding import encode
from .flattening import FlatGraph, flatten
from .folding import fold
from .holding import Holding, check_here
from .placeholders import has_numbers, is_shapes_only
from .reference_run import evaluate, run_on_shapes, run_reference
from .step import Batch, Loss, TrainingStep, columns, program_name, single_numbers
from .substitution import fake_batch, traceable
from .traced import Traced
from .tracing import trace
from .untouched import untouched
from .zero_gradients import still_numbers

NOT_REHEARSED = (
    "the model was captured from its shapes: no real step was run on this machine. The first real step is the "
    "worker's trial run, before any payment"
)
Attach = Callable[[Mapping[str, Tensor]], Mapping[str, Tensor]]
"""From the tensors that stay fixed to further ones, by name."""


@dataclass(frozen=True, slots=True)
class CapturedTraining:
    """A training as data."""

    document: bytes  # for `read_program`
    tensors: dict[str, Tensor]
    """By their names in the document. They share the module's memory: use them before it is trained further."""
    precision: Precision = "float32"
    parameters: Mapping[str, nn.Parameter] = field(default_factory=dict)
    """The user's own objects, by the same names. Where one is a placeholder, `tensors` has a fake tensor."""


def capture(
    module: nn.Module,
    loss: Loss,
    batch: Batch,
    *,
    validation: Batch | None = None,
    precision: Precision | None = None,
    other_shapes: Sequence[Batch] = (),
    train_loss: bool = False,
    attach: Attach | None = None,
    on_shapes: bool = False,
) -> CapturedTraining:
    """The program that trains `module` on batches like this one; evaluation may take another size of batch.

    A batch is a dictionary of tensors, and `loss(module, batch)` returns the loss, or a dictionary with "loss", metrics
    and, for evaluation, larger results. Or it is a pair (x, y), and `loss(output, y)` is any loss of PyTorch's.
    If `module` is in training mode, each part of it stays in the mode that it has, so that norms can be frozen.
    `precision="bf16"` puts the whole step under autocast. Without a precision, the step's own autocast blocks decide.
    `other_shapes` has a batch of each further shape. All are traced, and the last one is rehearsed too.
    `train_loss` also trains the parameters of modules that the loss uses, unless they are frozen.
    `attach` adds tensors to the state, which no step changes and the result has.
    `on_shapes` computes no batch, and so does not compare the graph with the module.

    Module and batches may lie on a GPU. Of a module with placeholders only shapes are checked, which a warning says.

    Raises LocalError with the user's line and what to write instead. The module is afterwards as it was.
    """
    step = TrainingStep(module, loss, paired=not isinstance(batch, Mapping), train_loss=train_loss)
    examples = columns(batch, "batch")
    held_out = examples if validation is None else columns(validation, "validation")
    others = [columns(one, "batch") for one in other_shapes]
    _check_module(module)
    shapes_only = on_shapes or is_shapes_only(step)

    def inputs_for(batch: dict[str, Tensor]) -> dict[str, Tensor]:
        return fake_batch(batch) if on_shapes else batch

    with traceable(step), following_autocast(precision) as autocast, untouched(step) as restore:

        def begin() -> None:
            restore()
            begin_training(module)

        begin()
        watch = StateWatch(step)
        rehearsal = (run_on_shapes if shapes_only else run_reference)(step, inputs_for(examples))
        watch.check(inputs_for(examples), begin)
        begin()
        training = trace(step, examples, rehearsal.answers)
        reshaped = []
        for other in others:
            begin()
            answers = evaluate(step, inputs_for(other))[1]
            begin()
            reshaped.append((trace(step, other, answers), other))
        restore()
        module.eval()
        results, answers = evaluate(step, inputs_for(held_out))
        restore()
        module.eval()
        evaluation = trace(step, held_out, answers)
        restore()
        metrics = single_numbers(rehearsal.results) & single_numbers(results)
        outputs = metrics, metrics | {name for name, value in results.items() if value.dim()}, *[metrics] * len(others)
        graphs = (training, examples), (evaluation, held_out), *reshaped
        trained = set(rehearsal.gradients)
        document, tensors, flat = _assemble(Holding.of(step), graphs, outputs, trained, attach)
        if not shapes_only:
            compare_training(document, tensors, examples, rehearsal)
            compare_evaluation(document, tensors, held_out, results)
        if document.other_shapes and not shapes_only:
            begin()
            rehearsal = run_reference(step, others[-1])
            restore()
            last = msgspec.structs.replace(document, training=document.other_shapes[-1])
            compare_training(last, tensors, others[-1], rehearsal)
        still = () if shapes_only else still_numbers(document, tensors, examples)
        if any(map(may_decompose, flat)):
            document, tensors, flat = _assemble(Holding.of(step), graphs, outputs, trained, attach, decomposed=True)
    document, precision = in_precision(document, autocast, training=flat[0], evaluation=flat[1], other_shapes=flat[2:])
    blob = encode_document(msgspec.structs.replace(document, still=still))
    read_program(blob)
    return captured_of(step, blob, tensors, precision)


def captured_of(
    step: TrainingStep, document: bytes, tensors: dict[str, Tensor], precision: Precision
) -> CapturedTraining:
    """The result of a capture, once the step has its own tensors back."""
    if is_shapes_only(step):
        warnings.warn_explicit(NOT_REHEARSED, UserWarning, "cyxnode", 0)  # no line of anybody's code is at fault
    return CapturedTraining(
        document, tensors, precision, {program_name(path): one for path, one in step.named_parameters()}
    )


def begin_training(module: nn.Module) -> None:
    """`module.train()`, which the user may have overridden. In a module that is in training mode already, a part that
    is in eval mode stays so."""
    kept = [part for part in module.modules() if not part.training] if module.training else []
    module.train()
    for part in kept:
        part.training = False


def _assemble(
    holding: Holding,
    traced: Sequence[tuple[Traced, dict[str, Tensor]]],
    outputs: Sequence[set[str]],
    trained: set[str],
    attach: Attach | None,
    *,
    decomposed: bool = False,
) -> tuple[ProgramDocument, dict[str, Tensor], list[FlatGraph]]:
    """All graphs over one set of tensors: training, evaluation, and training for other shapes."""
    flat = list[FlatGraph]()
    names = list[dict[str, str]]()
    for (graph, batch), wanted in zip(traced, outputs, strict=True):
        one, made = fold(flatten(graph, batch, wanted))
        held = {**graph.held, **made}
        if decomposed:
            one, held = decompose(one, held, batch, training=len(flat) != 1)
        flat.append(one)
        names.append(holding.add(held, one.used()))
    written: dict[str, str] = {}
    for own, one in zip(names, flat, strict=True):
        written |= {own[target]: place for target, place in one.written().items()}
    if attach is not None:
        changing = trained | written.keys()
        attached = attach({name: one for name, one in holding.tensors.items() if name not in changing})
        holding.tensors |= attached
        written |= dict.fromkeys(attached, "")
    slots = {name: slot for slot, name in enumerate(holding.tensors)}
    training, evaluation, *others = (
        encode(one, batch, {target: slots[name] for target, name in own.items()}, len(slots))
        for one, (_, batch), own in zip(flat, traced, names, strict=True)
    )
    document = ProgramDocument(
        version=1,
        torch=".".join(torch.__version__.split(".")[:2]),
        tensors=tuple(holding.listed(trained, written)),
        evaluation=evaluation,
        training=training,
        aliases={alias: name for alias, name in holding.aliases.items() if name in slots},
        other_shapes=tuple(others) or msgspec.UNSET,
    )
    return document, holding.tensors, flat


def _check_module(module: nn.Module) -> None:
    check_here(module)
    for name, value in (*module.named_parameters(), *module.named_buffers()):
        if value.requires_grad and has_numbers(value) and value.dtype != torch.float32:
            kind = str(value.dtype).removeprefix("torch.")
            fix = "call module.float(), or requires_grad_(False) on frozen weights"
            if value.is_complex():
                fix = "train real-valued weights, and convert them with torch.view_as_complex"
            message = f"is trained in {kind}, and nodes train in float32"
            raise LocalError(message, field=f"module.{name}", fix=fix)
