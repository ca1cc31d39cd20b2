"""`train`: a module goes out to the market and comes back trained.

All that could go wrong with module, data and recipe is found before any money moves. After that only three things can
happen: it is done, it is cancelled and what was done is paid, or nobody took it and it costs nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import ExitStack
from os import PathLike
from typing import Any, Literal, TypedDict, Unpack

from torch import nn

from ...executor.data.sources.chats import ChatTokenizer
from ...protocol.errors import LocalError
from ...protocol.units import Precision
from ...scheduler.job.wish import News
from ..jobs.fitting import Step
from ..jobs.job import Job, prepare
from ..jobs.job_file import TERMS, terms_of
from ..jobs.metrics import Measure
from ..jobs.order import Recipe
from ..requester.client import Client
from ..requester.orders import wish_of_job
from ..screen import progress_bar
from .following import Diary, follow
from .measuring import measured_whole
from .recorders import open_recorders
from .run import Run
from .team import Team


class More(TypedDict, total=False):
    """What few need: the rest of `Recipe`, and terms of the job."""

    schedule: Literal["constant", "linear", "cosine"]
    warmup: int
    weight_decay: float
    betas: tuple[float, float]
    momentum: float
    clip: float | None
    accumulation: int
    seed: int
    max_cost: str | float
    """The most that it may cost in CYX, jurors' fees and the bond of an objection included."""
    second_is_worth: str | float
    """CYX that a second of waiting is worth: without it the cheapest node wins, however slow."""
    memory_mb: int
    region: str
    required_device: Literal["cpu", "cuda"]
    """Nodes that compute on anything else do not bid."""
    nodes: int
    """How many train at once, each on its share of the examples; after each round all begin anew with the mean of their
    weights."""
    rounds: int  # as many as there are epochs, unless it is given


_TEAM = ("nodes", "rounds")


def train(
    module: nn.Module,
    data: Any,
    *,
    loss: Measure | Step | str | None = None,
    target: str | None = None,
    tokenizer: ChatTokenizer | str | None = None,
    epochs: int = 1,
    batch_size: int = 32,
    optimizer: Literal["adamw", "adam", "sgd"] = "adamw",
    learning_rate: float = 1e-3,
    precision: Precision | None = None,
    validation: Any = 0.2,
    metrics: Sequence[str | Measure] | str | None = None,
    patience: int | None = None,
    budget: str | float | None = None,
    watch: Callable[[News], None] | None = None,
    tensorboard: str | PathLike[str] | None = None,
    client: Client | None = None,
    **more: Unpack[More],
) -> Run:
    """Train `module` on the network, and wait for it; the module itself stays as it is until `run.load_into(module)`.

    `data`, `tokenizer`, `loss`, `metrics`, `validation` are those of `Job`; the recipe has PyTorch's numbers.
    `precision="bf16"` trains in mixed precision, as does `torch.autocast` in the step. Jurors then verify that the work
    was done, but cannot exclude a small deliberate change at each step, as they can in float32.
    `patience` cancels the job after so many epochs without a better held-out loss; the last weights come back.
    `budget` bounds the prices of all its contracts together, in CYX, and `max_cost` bounds jurors' fees too; without
    them it pays live prices. `watch` hears all news.
    Ctrl-C cancels: what is done is paid, and comes back. A second one leaves the job to itself.

    Raises LocalError for what cannot be trained as it is, and ExecutionFailed when nothing came of it.
    """
    recipe = {name: value for name, value in more.items() if name not in (*TERMS, *_TEAM)}
    named = {name: value for name, value in more.items() if name in TERMS}
    terms = terms_of({"budget": budget, "patience": patience, **named})
    job = Job(
        model=module,
        data=data,
        target=target,
        tokenizer=tokenizer,
        loss=loss,
        metrics=metrics,
        validation=validation,
        batch_size=batch_size,
        recipe=Recipe(epochs=epochs, optimizer=optimizer, learning_rate=learning_rate, precision=precision, **recipe),  # type: ignore[arg-type]
    )
    try:
        prepared = prepare(job)
        wish = wish_of_job(prepared, terms)
        team = Team(prepared, terms, more["nodes"], more.get("rounds")) if "nodes" in more else None
    except LocalError as error:
        raise error.with_traceback(None) from None  # it names the user's own line, and ours would hide it
    with ExitStack() as stack:
        record = stack.enter_context(open_recorders(tensorboard))
        network = client or stack.enter_context(Client())
        show = stack.enter_context(progress_bar("training"))
        diary = Diary(show, record, watch)
        if team is None:
            result = follow(network, network.submit(wish), diary)
            jobs = [result]
        else:
            result, jobs = team.run(network, diary)
        assert result.weights is not None, "that is what a training brings"
        diary.add(measured_whole(prepared, result.weights), prepared.order.steps)
    return Run(module, result, diary.rows, prepared.train, jobs)
