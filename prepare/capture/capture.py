"""Captures a PyTorch module and its loss as a graph that nodes can run, together with the graph's tensors.

The user's code first runs two eager steps as a reference. Then the training and evaluation graphs are traced, and their
results are compared with the reference. Any problem raises a LocalError that names the user's source line, before
anything is paid.
"""

from __future__ import annotations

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
from .holding import TensorTable, check_materialized
from .placeholders import has_values, is_shapes_only
from .reference_run import evaluate, run_on_shapes, run_reference
from .step import LOSS_PREFIXES, Batch, Loss, TrainingStep, columns, program_name, scalar_names
from .substitution import fake_batch, traceable
from .traced import TracedStep
from .tracing import trace
from .untouched import preserve_state
from .zero_gradients import find_zero_gradients

Attach = Callable[[Mapping[str, Tensor]], Mapping[str, Tensor]]
"""A callback that receives the fixed tensors by name, and returns extra tensors to store in the training state."""


@dataclass(frozen=True, slots=True)
class CapturedTraining:
    """A serialized graph with its initial tensors."""

    document: bytes  # The encoded graph, which `read_program` parses.
    tensors: dict[str, Tensor]
    """The tensors by their names in the graph.

    They share the module's memory, so use them before the module is trained further.
    """
    precision: Precision = "float32"
    parameters: Mapping[str, nn.Parameter] = field(default_factory=dict)
    """The user's parameter objects, under the same names. For a placeholder, `tensors` holds a fake tensor."""
    loss_modules: Mapping[nn.Module, str] = field(default_factory=dict)
    """The modules that only the loss uses, each with the prefix of its tensors' names."""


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
    """Capture the graph that trains `module` on batches shaped like `batch`. `validation` may have another size.

    A batch is a dictionary of tensors, and `loss(module, batch)` returns the loss, or a dictionary with "loss", metrics
    and, for evaluation, larger results. Or it is a pair (x, y), and `loss(output, y)` is any loss of PyTorch's.
    If `module` is in training mode, each part of it stays in the mode that it has, so that norms can be frozen.
    `precision="bf16"` puts the whole step under autocast. Without a precision, the step's own autocast blocks decide.
    `other_shapes` has a batch of each further shape. All are traced, and the last is also checked against eager mode.
    `train_loss` also trains the parameters of modules that the loss uses, unless they are frozen.
    `attach` adds tensors to the training state. No step changes them, and they are part of the job's result.
    `on_shapes` computes no batch, and so does not compare the graph with the module.

    The module and batches may be on a GPU. If the module has placeholders, only shapes are checked.

    Raises LocalError with the user's line and what to write instead. The module is left unchanged.
    """
    step = TrainingStep(module, loss, paired=not isinstance(batch, Mapping), train_loss=train_loss)
    examples = columns(batch, "batch")
    validation_batch = examples if validation is None else columns(validation, "validation")
    other_batches = [columns(other_batch, "batch") for other_batch in other_shapes]
    _check_module(module)
    shapes_only = on_shapes or is_shapes_only(step)

    def inputs_for(batch: dict[str, Tensor]) -> dict[str, Tensor]:
        return fake_batch(batch) if on_shapes else batch

    with traceable(step), following_autocast(precision) as autocast, preserve_state(step) as restore:

        def reset() -> None:
            restore()
            begin_training(module)

        reset()
        watch = StateWatch(step)
        reference = (run_on_shapes if shapes_only else run_reference)(step, inputs_for(examples))
        watch.check(inputs_for(examples), reset)
        reset()
        training = trace(step, examples, reference.answers)
        reshaped = []
        for other in other_batches:
            reset()
            answers = evaluate(step, inputs_for(other))[1]
            reset()
            reshaped.append((trace(step, other, answers), other))
        restore()
        module.eval()
        results, answers = evaluate(step, inputs_for(validation_batch))
        restore()
        module.eval()
        evaluation = trace(step, validation_batch, answers)
        restore()
        metrics = scalar_names(reference.results) & scalar_names(results)
        outputs = (
            metrics,
            metrics | {name for name, value in results.items() if value.dim()},
            *[metrics] * len(other_batches),
        )
        graphs = (training, examples), (evaluation, validation_batch), *reshaped
        trained = set(reference.gradients)
        document, tensors, flat_graphs = _assemble(TensorTable.of(step), graphs, outputs, trained, attach)
        if not shapes_only:
            compare_training(document, tensors, examples, reference)
            compare_evaluation(document, tensors, validation_batch, results)
        if document.other_shapes and not shapes_only:
            reset()
            reference = run_reference(step, other_batches[-1])
            restore()
            last_document = msgspec.structs.replace(document, training=document.other_shapes[-1])
            compare_training(last_document, tensors, other_batches[-1], reference)
        zero_gradients = () if shapes_only else find_zero_gradients(document, tensors, examples)
        if any(map(may_decompose, flat_graphs)):
            document, tensors, flat_graphs = _assemble(
                TensorTable.of(step), graphs, outputs, trained, attach, decomposed=True
            )
    document, precision = in_precision(
        document, autocast, training=flat_graphs[0], evaluation=flat_graphs[1], other_shapes=flat_graphs[2:]
    )
    blob = encode_document(msgspec.structs.replace(document, still=zero_gradients))
    read_program(blob)
    return captured_of(step, blob, tensors, precision)


def captured_of(
    step: TrainingStep, document: bytes, tensors: dict[str, Tensor], precision: Precision
) -> CapturedTraining:
    """Build the result of a capture. Call this after the step's original tensors have been restored."""
    parameters = {program_name(path): parameter for path, parameter in step.named_parameters()}
    prefixes = {module: program_name(f"{path}.") for path, module in step.named_modules() if path}
    loss_modules = {module: prefix for module, prefix in prefixes.items() if prefix.startswith(LOSS_PREFIXES)}
    return CapturedTraining(document, tensors, precision, parameters, loss_modules)


def begin_training(module: nn.Module) -> None:
    """Call `module.train()`, which the user may have overridden.

    If the module is already in training mode, submodules that are in eval mode stay in eval mode.
    """
    eval_modules = [submodule for submodule in module.modules() if not submodule.training] if module.training else []
    module.train()
    for submodule in eval_modules:
        submodule.training = False


def _assemble(
    table: TensorTable,
    traced: Sequence[tuple[TracedStep, dict[str, Tensor]]],
    outputs: Sequence[set[str]],
    trained: set[str],
    attach: Attach | None,
    *,
    decomposed: bool = False,
) -> tuple[ProgramDocument, dict[str, Tensor], list[FlatGraph]]:
    """Encode the graphs over one shared set of tensors.

    `traced` lists the training graph, the evaluation graph, and then the training graphs for other batch shapes.
    """
    flat_graphs = list[FlatGraph]()
    name_maps = list[dict[str, str]]()
    for (graph, batch), output_names in zip(traced, outputs, strict=True):
        flat_graph, constants = fold(flatten(graph, batch, output_names))
        graph_tensors = {**graph.tensors, **constants}
        if decomposed:
            flat_graph, graph_tensors = decompose(flat_graph, graph_tensors, batch, training=len(flat_graphs) != 1)
        flat_graphs.append(flat_graph)
        name_maps.append(table.add(graph_tensors, flat_graph.used()))
    write_locations: dict[str, str] = {}
    for name_map, flat_graph in zip(name_maps, flat_graphs, strict=True):
        write_locations |= {name_map[target]: place for target, place in flat_graph.written().items()}
    if attach is not None:
        changing = trained | write_locations.keys()
        attached = attach({name: tensor for name, tensor in table.tensors.items() if name not in changing})
        table.tensors |= attached
        write_locations |= dict.fromkeys(attached, "")
    slots = {name: slot for slot, name in enumerate(table.tensors)}
    training, evaluation, *others = (
        encode(flat_graph, batch, {target: slots[name] for target, name in name_map.items()}, len(slots))
        for flat_graph, (_, batch), name_map in zip(flat_graphs, traced, name_maps, strict=True)
    )
    document = ProgramDocument(
        version=1,
        torch=".".join(torch.__version__.split(".")[:2]),
        tensors=tuple(table.describe(trained, write_locations)),
        evaluation=evaluation,
        training=training,
        aliases={alias: name for alias, name in table.aliases.items() if name in slots},
        other_shapes=tuple(others) or msgspec.UNSET,
    )
    return document, table.tensors, flat_graphs


def _check_module(module: nn.Module) -> None:
    check_materialized(module)
    for name, value in (*module.named_parameters(), *module.named_buffers()):
        if value.requires_grad and has_values(value) and value.dtype != torch.float32:
            kind = str(value.dtype).removeprefix("torch.")
            fix = "call module.float(), or requires_grad_(False) on frozen weights"
            if value.is_complex():
                fix = "train real-valued weights, and convert them with torch.view_as_complex"
            message = f"is trained in {kind}, and nodes train in float32"
            raise LocalError(message, field=f"module.{name}", fix=fix)
