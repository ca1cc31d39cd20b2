"""`train`: a module goes out to the market and comes back trained.

All that could go wrong with module, data and recipe is found before any money moves. After that only three things can
happen: it is done, it is cancelled and what was done is paid, or nobody took it and it costs nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import replace
from os import PathLike
from typing import Any, Literal, Unpack

from torch import nn
from torch.optim import Optimizer

from ...executor.data.sources.chats import ChatTokenizer
from ...protocol.errors import ExecutionFailed, LocalError
from ...protocol.units import Precision
from ...scheduler.job.wish import News, Wish
from ..jobs.aliases import TrainerNames
from ..jobs.fitting import Step
from ..jobs.hub_upload import needs_upload, with_weights_uploaded
from ..jobs.job import Job, prepare
from ..jobs.job_file import TEAM_TERMS, TERMS, terms_of
from ..jobs.metrics import Measure
from ..jobs.recipe import OptimizerName, Recipe, Scheduler, flag, warn
from ..jobs.settings import default, job_and_rest, only_given
from ..requester.client import Client
from ..requester.orders import wish_of_job
from ..requester.pinning import check_pin
from ..requester.result import Result, pin_or_warn
from ..screen import progress_bar
from .following import Diary, follow
from .measuring import measured_whole
from .recorders import open_recorders
from .run import Run
from .team import Team


class More(TrainerNames, total=False):
    """What few need: the rest of `Recipe` and `Job`, and terms of the job."""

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
    """GPUs of one node that share each batch. `batch_size` is that of all together, and must be a multiple of it."""
    seed: int
    recipe: Recipe
    inputs: Sequence[str]
    categorical: Sequence[str]
    size: int | tuple[int, int]
    max_length: int
    trim_padding: bool
    drawn_epochs: int
    max_cost: str | float
    """The most that it may cost in CYX, jurors' fees and the bond of an objection included."""
    value_of_time: str | float
    """What finishing one second sooner is worth, in CYX. Without it the cheapest node wins, however slow."""
    second_is_worth: str | float  # the former name of `value_of_time`
    run_name: str
    """The job's name in the dashboard and in `cyxnode status`; by default the module's class. No node sees it."""
    memory_mb: int
    region: str
    required_device: Literal["cpu", "cuda"]
    """Nodes that compute on anything else do not bid."""
    nodes: int
    """Number of nodes that train concurrently, each on its share of the examples, by DiLoCo."""
    rounds: int  # as many as there are epochs, unless it is given
    pin: bool
    """Pin the weights in your own Kubo, under the CID that the receipt names."""


OTHER_NAMES = (*TERMS, *TEAM_TERMS, "pin")  # settings of `train` that are no part of a Job


def train(
    module: nn.Module,
    data: Any,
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
    watch: Callable[[News], None] | None = None,
    tensorboard: str | PathLike[str] | None = None,
    client: Client | None = None,
    **more: Unpack[More],
) -> Run:
    """Train `module` on the network and return a `Run`. The module is unchanged until `run.load_into(module)`.

    See `Job` for `data`, `tokenizer`, `loss`, `metrics` and `validation`, and `Recipe` for the hyperparameters.
    `optimizer` and `scheduler` may be `torch.optim` objects, and the argument names of Hugging Face's Trainer also
    work. `precision="bf16"` trains in mixed precision, as does `torch.autocast` in the step. Jurors verify that the
    work was done, but in no precision can they exclude a small deliberate change, so evaluate the result. `patience`
    stops early after that many epochs without a better validation loss, and returns the last weights.

    `budget` limits the total price of the job's contracts in CYX, and `max_cost` also covers juror fees; without them
    the job pays live prices. `value_of_time` is what you would pay to finish one second sooner, in CYX; without it the
    cheapest node wins. `watch` is called with each progress event.

    Ctrl-C cancels the job: completed work is paid and returned. A second Ctrl-C detaches from it. Raises LocalError for
    invalid input, and ExecutionFailed if the job produced no result.
    """
    given = only_given(epochs=epochs, batch_size=batch_size, optimizer=optimizer, learning_rate=learning_rate)
    optional: dict[str, Any] = {
        "loss": loss,
        "target": target,
        "tokenizer": tokenizer,
        "metrics": metrics,
        "precision": precision,
    }
    optional |= {"budget": budget, "patience": patience}
    given |= {name: value for name, value in optional.items() if value is not None}
    given |= only_given(model=module, data=data, validation=validation)
    try:
        job, rest = job_and_rest({**given, **more}, OTHER_NAMES)
    except LocalError as error:
        raise error.with_traceback(None) from None
    return run_job(job, rest, watch=watch, tensorboard=tensorboard, client=client)


def run_job(
    job: Job,
    rest: Mapping[str, Any],
    *,
    watch: Callable[[News], None] | None,
    tensorboard: str | PathLike[str] | None,
    client: Client | None,
    adapter: str = "",
) -> Run:
    """What `train` does with a job. `rest` has the settings in OTHER_NAMES; `adapter`: see `Wish`."""
    try:
        terms = terms_of(rest)
        if "rounds" in rest and "nodes" not in rest:
            warn("rounds has no effect without nodes")
        if (pin := flag("pin", rest.get("pin", False))) and "nodes" in rest:
            fix = "leave it out, and add the folder of run.save to IPFS"
            raise LocalError("does not work with nodes: no receipt covers the combined weights", field="pin", fix=fix)
        check_pin(pin)
        prepared = prepare(job)
        wish = replace(wish_of_job(prepared, terms), adapter=adapter)
        team = Team(prepared, terms, rest["nodes"], rest.get("rounds")) if "nodes" in rest else None
    except LocalError as error:
        raise error.with_traceback(None) from None  # it names the user's own line, and ours would hide it
    with ExitStack() as stack:
        record = stack.enter_context(open_recorders(tensorboard))
        network = client or stack.enter_context(Client())
        show = stack.enter_context(progress_bar("training"))
        diary = Diary(show, record, watch)
        if team is None:
            result = _submitted(network, wish, diary)
            jobs = [result]
        else:
            result, jobs = team.run(network, diary)
        assert result.weights is not None, "that is what a training brings"
        diary.add(measured_whole(prepared, result.weights), prepared.order.steps)
    if pin:
        pin_or_warn(result)
    return Run(job.model, result, diary.rows, prepared.train, jobs, prepared.captured.parameters)


def _submitted(network: Client, wish: Wish, diary: Diary) -> Result:
    """See `follow`. A gated model that no node could download is uploaded in a second job."""
    try:
        return follow(network, network.submit(wish, wait=False), diary)
    except ExecutionFailed as error:
        if not needs_upload(wish, str(error)):
            raise
    return follow(network, network.submit(with_weights_uploaded(wish), wait=False), diary)
