"""Prepares a `Job` for submission: reads its data, captures its step, and builds the order and its blobs."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import nullcontext
from dataclasses import dataclass, replace

from msgspec import structs
from torch import Tensor, nn

from ...common.phases import begin_phase
from ...executor.data.columns import Columns
from ...executor.data.plan import BatchPlan
from ...executor.steps.order import check_order
from ...protocol.errors import LocalError
from ...protocol.order import TrainOrder
from ..capture.autocast import following_autocast
from ..capture.capture import Attach, CapturedTraining
from ..capture.equal_layers import few_layers
from ..capture.holding import check_materialized
from ..capture.placeholders import stays_shapes_only
from ..capture.step import TrainingStep as CapturedStep
from ..capture.substitution import traceable
from ..capture.untouched import preserve_state
from ..datasets.eval_cases import EvalCase
from ..datasets.input_record import input_record
from ..datasets.preprocessing import Preprocessing
from ..readers.chats import tokenizer_of
from ..trainers.callbacks import library_callback
from ..trainers.settings import TrainerData
from .auto_preprocess import with_numbered_classes
from .capturing import capture_training, check_loss_is_trained, is_objective
from .class_loss import Step
from .columns import unread_column_notes
from .data import TokenData, training_data
from .data import load_named as load_named
from .definition import Job as Job
from .end_token import check_end_token, check_tokenized_answers
from .fitting import build_step, tensors_of
from .gpus import split_plan, summing_over_gpus
from .gradient_reference import gradient_reference
from .image_text import step_with_images, with_images_by_example
from .job_request import OrderFacts
from .lightning import check_trainer_methods
from .loss import named_loss
from .metrics import Measure
from .model_notes import eval_mode_notes, warn_of_incomplete_adapter
from .optimization import with_optimization
from .order import order_of
from .origin import Origin
from .preview import Preview, preview_of
from .quantization import with_quantization
from .recipe import Recipe
from .sentence_losses import with_sentence_loss
from .shapes import check_padded_validation, with_few_shapes
from .table_roles import naming_unused_columns
from .verifiability import check_training


@dataclass(frozen=True, slots=True)
class PreparedJob:
    """The order and blobs for the nodes, and the local objects needed to evaluate and use the result."""

    model: nn.Module
    captured: CapturedTraining
    order: TrainOrder
    blobs: Mapping[str, bytes | memoryview]
    step: Step
    train: Columns
    held_out: Columns | None
    dataset_metrics: Mapping[str, Measure | None]  # see `StepSetup`
    plan: BatchPlan | None = None
    notes: tuple[str, ...] = ()  # routine changes to the data, for the user
    preview: Preview | None = None  # One decoded example, if the data are conversations.
    tokens: TokenData | None = None
    """The complete data of a fine-tuning job. If it is set, `train` and `held_out` hold only the first batches."""
    trainer: TrainerData | None = None  # The Trainer that the job came from, which gets the result.
    origin: Origin | None = None
    preprocessing: Preprocessing | None = None
    stops_on_dead_step: bool = False  # see `JobRequest`
    facts: OrderFacts | None = None  # These are set if the order has been checked already.

    @property
    def table_record(self) -> bytes:
        """The JSON that joins the weights, to say how a table becomes the model's inputs. It may be empty."""
        return input_record(self.train) if self.preprocessing is None else self.preprocessing.record().tobytes()

    @property
    def trained_keys(self) -> bytes | None:
        return None if self.tokens is None else self.tokens.trained_keys

    @property
    def classes(self) -> tuple[str, ...]:
        return () if self.tokens is None else self.tokens.classes

    @property
    def cases(self) -> tuple[EvalCase, ...]:
        return () if self.tokens is None else self.tokens.cases

    def with_optimization(self, recipe: Recipe) -> PreparedJob:
        """Return the job with the optimizer's settings, the schedule and the clipping of `recipe`.

        An optimizer object must have the same parameters as that of the capture. Raises LocalError.
        """
        checked = check_order(self.order, self.blobs)
        trained = [self.captured.parameters.get(name) for name in checked.program.document.names("trained")]
        steps_per_epoch = checked.batches_per_epoch // self.order.accumulation
        order, blobs, _ = with_optimization(self.order, self.blobs, recipe, trained, steps_per_epoch)
        return replace(self, order=order, blobs=blobs, facts=None)


def prepare(job: Job, attach: Attach | None = None) -> PreparedJob:
    """Capture the job's step and pack its order.

    Raises LocalError if the job cannot be trained. `attach` is passed to `capture`.
    """
    if not isinstance(job.model, nn.Module):
        raise LocalError(f"is {type(job.model).__name__}", field="model", fix="give a torch.nn.Module")
    if job.tokenizer is not None:
        job = replace(job, tokenizer=tokenizer_of(job.tokenizer))
    check_materialized(job.model)
    check_trainer_methods(job)
    job = with_sentence_loss(job)
    tokens = job.data if isinstance(job.data, TokenData) else None
    if tokens is None:
        begin_phase("reading the data")
    data = training_data(with_images_by_example(job)) if tokens is None else tokens.first_batches()
    begin_phase("capturing the training step")
    step = CapturedStep(job.model, named_loss(job.loss), paired=False)
    layers = few_layers(job.model) if is_objective(job.loss) else nullcontext()
    with (
        layers,
        traceable(step),
        following_autocast(job.recipe.precision),
        preserve_state(step),
        naming_unused_columns(data.notes),
    ):
        fit = build_step(job.model, job.loss, job.metrics, data.train, data.held_out)
    fit = replace(fit, step=step_with_images(job, fit.step, fit.train, fit.held_out))
    train = fit.train
    validation = fit.held_out
    if fit.dataset_metrics and validation is not None and stays_shapes_only(job.model):
        message = f"{next(iter(fit.dataset_metrics))} is computed on this machine, where the model cannot run"
        raise LocalError(message, field="metrics", fix="leave it out, or return it from your loss for each batch")
    preview = preview_of(data.train, job.tokenizer) if tokens is None else tokens.preview
    notes = [*data.notes, *fit.notes, *(check_end_token(job.model, job.tokenizer) if preview else ())]
    notes += eval_mode_notes(job.model)
    plan = data.plan and data.plan.following(data.train, train)
    trainer = job.data if isinstance(job.data, TrainerData) else None
    if tokens is None and (generation := getattr(job.model, "generation_config", None)) is not None:
        tokenizer = job.tokenizer if trainer is None else trainer.trainer.processing_class
        notes += check_tokenized_answers(data.train, getattr(generation, "eos_token_id", None), tokenizer)
    if plan is not None:
        plan, shape_notes = with_few_shapes(job.model, fit.step, train, plan)
        notes += shape_notes
        if job.recipe.gpus > 1 and trainer is None:  # A Trainer's batches are already those of one GPU.
            plan = split_plan(plan, job.recipe.gpus)
    if tokens is None:
        first_batch, *other_batches = _first_batches(train, plan, data.batch_size)
    else:
        first_batch, *other_batches = (tensors_of(batch, slice(None)) for batch in tokens.train.first_of_each_shape())
    if job.recipe.gpus > 1 and trainer is None and not is_objective(job.loss):
        fit = replace(fit, step=summing_over_gpus(job, fit.step, first_batch))
    validation_batch = None
    if validation is not None:
        batch_size = max(len(next(iter(batch.values()))) for batch in (first_batch, *other_batches))
        if trainer is not None and trainer.validation is not None:
            batch_size = trainer.validation.batch_size
            decides = job.recipe.best or library_callback(trainer.trainer, "EarlyStoppingCallback") is not None
            check_padded_validation(job.model, fit.step, validation, trainer.validation.plan, decides=decides)
        rows = _validation_batch_size(validation.rows, batch_size) if tokens is None else validation.rows
        validation_batch = tensors_of(validation, slice(rows))
        if remainder := validation.rows % rows:
            notes.append(
                f"validation drops the last {remainder} of {validation.rows:,} examples, which do not fill a batch"
            )
    preprocessing = data.preprocessing and with_numbered_classes(data.preprocessing, train)
    check_loss_is_trained(job.loss, job.model, job.recipe)
    captured = capture_training(
        job.model,
        fit.step,
        job.recipe,
        (train, validation),
        first_batch,
        validation=validation_batch,
        other_shapes=other_batches,
        attach=attach,
    )
    warn_of_incomplete_adapter(job.model, captured)
    if tokens is None:
        notes += unread_column_notes(captured.document)
    captured = with_quantization(captured)
    begin_phase("packing and checking the job")
    datasets = fit if tokens is None else tokens
    order, blobs = order_of(captured, datasets.train, datasets.held_out, job.recipe, plan)
    # With weights on the Hub, the worker's trial makes this check.
    if order.precision == "bf16" and not order.hub_files:
        check_training(check_order(order, blobs))
    if not job.recipe.gives("stop_on_dead_gradient"):
        unclipped = check_order(structs.replace(order, clip_micro=0), blobs)  # Clipping would change only roundings.
        order = structs.replace(order, reference_entries=gradient_reference(unclipped))
    return PreparedJob(
        job.model,
        captured,
        order,
        blobs,
        fit.step,
        train,
        validation,
        fit.dataset_metrics,
        plan,
        tuple(notes),
        preview,
        tokens,
        trainer=trainer,
        preprocessing=preprocessing,
        stops_on_dead_step=job.recipe.stop_on_dead_gradient is True,
    )


def _first_batches(train: Columns, plan: BatchPlan | None, batch_size: int) -> list[dict[str, Tensor]]:
    """Return one batch of each shape."""
    if plan is None:
        return [tensors_of(train, slice(batch_size))]
    return [tensors_of(plan.batch(train, entry), slice(None)) for entry in plan.first_of_each_shape()]


def _validation_batch_size(rows: int, batch_size: int) -> int:
    """Return the batch size that drops the fewest validation examples, between half and all of `batch_size`."""
    limit = min(rows, batch_size)
    return min(range(limit, limit // 2, -1), key=lambda size: rows % size)
