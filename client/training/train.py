"""The `train` function, which trains a PyTorch module on the network.

The module, data and recipe are validated before anything is paid. A cancelled job pays for its completed work, and a
job that no node accepts costs nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import replace
from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, Unpack

from torch import nn
from torch.optim import Optimizer

from ...common.screen import showing_phases
from ...prepare.datasets.homes import datasets_in
from ...prepare.jobs.aliases import TrainerNames, resolve_aliases
from ...prepare.jobs.class_loss import Step
from ...prepare.jobs.job_file import OTHER_NAMES
from ...prepare.jobs.metrics import Measure
from ...prepare.jobs.recipe import OptimizerName, Recipe, Scheduler
from ...prepare.jobs.settings import default, job_and_rest, only_given
from ...prepare.readers.chats import ChatTokenizer
from ...prepare.request import capture_job
from ...protocol.errors import LocalError
from ...protocol.units import Precision
from ...scheduler.buyer.log.phases import Outcome
from ...scheduler.buyer.request import JobUpdate
from ...scheduler.buyer.terms import JobTerms, TermKeywords
from ..requester.client import Client, check_reachable, home_of
from ..requester.finishing import warn_if_worse, warn_of_errors
from ..requester.results import ensure_writable, folder_of_run, save_combined
from ..requester.stored_limits import TRAIN, with_stored_limits
from ..runs.driver import RunOutcome
from ..runs.hosts import ClientHost
from .following import follow, tracking
from .preflight import check_data, check_settings
from .reporters import open_reporters
from .run import Run
from .trainers import load_into_trainer
from .training import Training, checked_terms

if TYPE_CHECKING:
    from transformers import Trainer


class TrainOptions(TrainerNames, TermKeywords, total=False):
    """Less common keywords of `train`: the remaining fields of `Recipe` and `Job`, and the job's terms."""

    schedule: Literal["constant", "linear", "cosine"]
    warmup: int | float
    warmup_from_zero: bool
    scheduler: Scheduler
    scheduler_interval: Literal["step", "epoch"]
    max_steps: int
    weight_decay: float
    betas: tuple[float, float]
    eps: float
    momentum: float
    dampening: float
    nesterov: bool
    clip: float | None
    stop_on_dead_gradient: bool
    accumulation: int
    gpus: int
    """Number of GPUs of one node that share each batch. `batch_size` is the global size, a multiple of `gpus`."""
    seed: int
    eval_steps: int | float | Literal["epoch"]
    save_steps: int | float | Literal["epoch"]
    best: bool
    """Return the saved checkpoint with the lowest validation loss, instead of the last weights."""
    recipe: Recipe
    inputs: Sequence[str]
    categorical: Sequence[str]
    auto_preprocess: bool
    skip_invalid: bool
    target_markers: str
    size: int | tuple[int, int]
    max_length: int
    trim_padding: bool
    drawn_epochs: int
    run_name: str
    report_to: str | Sequence[str]
    """Where metrics are logged: "tensorboard", "wandb" or both, as in transformers' TrainingArguments."""
    nodes: int
    """Number of nodes that train concurrently, each on its share of the examples, by DiLoCo."""
    rounds: int
    """How often the weights of the `nodes` are combined. The default is once per epoch."""
    output: str | PathLike[str]
    """Save the weights, the metrics and the receipt in this folder, as `Run.save` does."""
    pin: bool
    """Pin the weights in your own Kubo, under the CID that the receipt names."""


def train(
    module: nn.Module | Trainer,
    data: Any = None,
    *,
    loss: Measure | Step | str | None = None,
    target: str | None = None,
    tokenizer: ChatTokenizer | str | None = None,
    epochs: int = default(1),
    batch_size: int = default(32),
    optimizer: OptimizerName | Optimizer = default("adamw"),  # noqa: B008
    learning_rate: float = default(1e-3),
    precision: Precision | None = None,
    validation: Any = default(0.2),  # noqa: B008
    metrics: Sequence[str | Measure] | str | None = None,
    patience: int | None = None,
    budget: str | float | None = None,
    watch: Callable[[JobUpdate], None] | None = None,
    tensorboard: str | PathLike[str] | None = None,
    client: Client | None = None,
    **more: Unpack[TrainOptions],
) -> Run:
    """Train `module` on the network and return a `Run`. The module is unchanged until `run.load_into(module)`.

    In place of `module` and `data` you may give a `Trainer` of transformers or TRL. The job then has the Trainer's
    batches, loss, optimizer and schedule, and its weights are loaded into `trainer.model`.

    See `Job` for `data`, `tokenizer`, `loss`, `metrics` and `validation`, and `Recipe` for the hyperparameters.
    `optimizer` and `scheduler` may be `torch.optim` objects, and the argument names of Hugging Face's Trainer also
    work. `precision="bf16"` trains in mixed precision, as does `torch.autocast` in the step. Jurors verify that the
    work was done, but in no precision can they exclude a small deliberate change, so evaluate the result.

    `patience` stops training after that many evaluations without a better validation loss. The model is evaluated
    after each epoch by default, every `eval_steps` steps if you set that, and after each round with `nodes`. The result
    has the last weights, unless you set `best`.

    `budget` limits the total price of the job's contracts in CYX, and `max_cost` also covers juror fees; without them
    the job pays live prices. `value_of_time` is what you would pay to finish one second sooner, in CYX; without it the
    cheapest node wins. `watch` is called with each progress event, and `tensorboard` is a folder for metric logs.
    `client` selects the identity and network; by default a new `Client` is used.

    Ctrl-C cancels the job: completed work is paid and returned. A second Ctrl-C detaches from it. Raises LocalError for
    invalid input, and ExecutionFailed if the job has failed or produced no result.
    """
    settings = only_given(epochs=epochs, batch_size=batch_size, optimizer=optimizer, learning_rate=learning_rate)
    optional: dict[str, Any] = {
        "loss": loss,
        "target": target,
        "tokenizer": tokenizer,
        "metrics": metrics,
        "precision": precision,
    }
    optional |= {"data": data, "budget": budget, "patience": patience}
    settings |= {name: value for name, value in optional.items() if value is not None}
    settings |= only_given(model=module, validation=validation)
    with showing_phases(), datasets_in(home_of(client)):
        try:
            check_settings(resolve_aliases({**settings, **more}))
            job, rest = job_and_rest({**settings, **more}, (*OTHER_NAMES, "output"))
            check_data(data)
            terms = checked_terms(with_stored_limits(home_of(client or Client()), TRAIN, rest))
            output = str(ensure_writable(Path(rest["output"]))) if rest.get("output") else ""
            check_reachable(client or Client())
            training = Training(capture_job(job), terms)
        except LocalError as error:
            raise error.with_traceback(None) from None  # the message cites the user's line; our frames hide it
        run = run_training(training, terms, watch, tensorboard, client, pin=rest.get("pin", False), output=output)
    if output:
        run.save(output)
    if training.prepared.trainer is not None:
        load_into_trainer(training.prepared, run)
    return run


def run_training(
    training: Training,
    terms: JobTerms,
    watch: Callable[[JobUpdate], None] | None,
    tensorboard: str | PathLike[str] | None,
    client: Client | None,
    *,
    pin: bool,
    output: str = "",
) -> Run:
    """Submit a captured training, show its progress and return its result."""
    prepared = training.prepared
    with ExitStack() as stack:
        record = stack.enter_context(open_reporters(terms.report_to, tensorboard, name=terms.name, output=output))
        network = client or stack.enter_context(Client())
        tracker = stack.enter_context(tracking(training.request, record, watch))
        outcome = follow(network, training.plan_for(ClientHost(network).folder), tracker, pin=pin)
        if outcome.result.outcome is Outcome.FAILED:
            _with_saved_weights(outcome, ClientHost(network).folder).check()
    result = outcome.result
    if training.request.adapter and "adapter" not in result.files:
        raise result.errors[0]
    if training.team is not None:  # `Client.result` has warned of a single job.
        warn_if_worse(result)
    rows = (outcome.record and outcome.record.rows()) or tracker.rows  # a wrapped client may keep no record
    return Run(
        prepared.model,
        warn_of_errors(result),
        rows,
        prepared.train,
        outcome.jobs,
        prepared.captured.parameters,
        outcome.record,
        loss_modules=prepared.captured.loss_modules,
        shows_prices=tracker.progress.display.shows_prices,
        preprocessing=prepared.preprocessing,
    )


def _with_saved_weights(outcome: RunOutcome, folder: Path | None) -> RunOutcome:
    """Save the combined weights of a multi-node run that has failed, since no `Run` will hold them."""
    result = outcome.result
    if folder is None or result.weights is None:
        return outcome
    path, _ = save_combined(result.job, result.weights, {}, folder_of_run(outcome.jobs, folder))
    return replace(outcome, result=replace(result, files={**result.files, "weights": path}))
