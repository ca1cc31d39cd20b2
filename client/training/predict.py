"""`predict`: what a module gives for examples, on this machine, in batches that any memory has room for; or on the
network, for a budget, where jurors look at what comes out.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any, Unpack, overload

import torch
from torch import Tensor, nn

from ...executor.data.tensors import read_tensors
from ...executor.steps.layout import aligned_copy
from ...executor.steps.predictions import OUTPUTS
from ...frontend.capture.untouched import untouched
from ...frontend.jobs.data import load_named
from ...frontend.jobs.fitting import tensors_of
from ...frontend.jobs.module import mixing_types, on_model_device
from ...frontend.jobs.predictions import BATCH, ModelInputs, model_inputs, prediction_request
from ...protocol.errors import LocalError
from ...protocol.units import Precision
from ...scheduler.buyer.request import JobRequest, News
from ...scheduler.buyer.terms import TermKeywords, terms_of
from ..limits import EVALUATION_BATCH
from ..requester.client import Client, check_reachable
from ..requester.finishing import finish, warn_of_errors
from ..requester.pinning import check_pin
from ..requester.result import Result
from .following import follow, tracking
from .preflight import check_data, check_settings


class Buying(TermKeywords, total=False):
    """What few need who buy predictions."""

    batch_size: int  # examples that are computed, judged and paid together: 32
    precision: Precision  # see `train`
    watch: Callable[[News], None]  # hears all news
    client: Client
    pin: bool  # see `train`


class Predictions:
    """The result of a prediction job: `outputs` with one row per example, and the job's status, cost and receipt."""

    def __init__(self, result: Result) -> None:
        assert result.outputs is not None
        self.outputs = aligned_copy(read_tensors(result.outputs)[OUTPUTS], torch.device("cpu"))
        """A row for each example, in their order; of a job that was cancelled, of the first ones."""
        self.job, self.status, self.reason = result.job, result.status, result.reason
        """'settled', or 'cancelled'; and why there are fewer outputs than examples, if so."""
        self.receipt = result.receipt
        """None when some of its evidence could not be had."""
        self.cost_micro_cyx = result.cost_micro_cyx
        self.money = result.money

    def __repr__(self) -> str:
        shape = " x ".join(map(str, self.outputs.shape))
        return f"<Predictions {self.job} {self.status} for {self.money}: {shape}>"


@overload
def predict(module: nn.Module, data: Any, *, size: int | None = None) -> Tensor: ...
@overload
def predict(
    module: nn.Module, data: Any, *, budget: str | float, size: int | None = None, **more: Unpack[Buying]
) -> Predictions: ...
def predict(
    module: nn.Module,
    data: Any,
    *,
    budget: str | float | None = None,
    size: int | None = None,
    **more: Unpack[Buying],
) -> Tensor | Predictions:
    """Run `module` in `eval()` mode on `data` and return the outputs in order.

    Without `budget` it runs on this machine and returns a tensor. With a `budget` in CYX (0 means the highest live
    price) it runs on the network and returns `Predictions`; Ctrl-C then cancels the job, and completed work is paid and
    returned.

    `data` is anything that `train` accepts, with or without targets. `size` resizes images to that height and width.
    `run.predict` uses the weights and input columns of a training run instead.
    """
    check_prediction(data, budget, more)
    examples = model_inputs(module, load_named(data, size=size))
    if budget is None:
        return outputs(module, examples)
    return buy(wanted(module, examples, budget, more), examples.columns.rows, more)


def check_prediction(data: Any, budget: str | float | None, more: Buying) -> None:
    """Raise for a missing file or network, and for settings that a prediction on this machine would ignore."""
    if budget is not None:
        check_settings({**more, "budget": budget})
        check_data(data)
        check_pin(more.get("pin", False))
        check_reachable(more.get("client") or Client())
    for name in ("precision", "max_cost", "instalment", "min_jurors", "pin"):
        if budget is None and more.get(name) is not None:
            raise LocalError("applies only to predictions on the network", field=name, fix="give a budget too")


def outputs(module: nn.Module, examples: ModelInputs) -> Tensor:
    """On this machine."""
    found = []
    with untouched(module), mixing_types(module), torch.no_grad():
        module.eval()
        for first in range(0, examples.columns.rows, EVALUATION_BATCH):
            batch = tensors_of(examples.columns, slice(first, first + EVALUATION_BATCH))
            found.append(examples.try_out(module, on_model_device(module, batch)).cpu())
    return torch.cat(found)


def wanted(module: nn.Module, examples: ModelInputs, budget: str | float, more: Buying) -> JobRequest:
    """The order for the same. Raises LocalError for what no node would take."""
    try:
        return prediction_request(
            module,
            examples,
            more.get("batch_size", BATCH),
            terms_of({**more, "budget": budget}),
            more.get("precision"),
        )
    except LocalError as error:
        raise error.with_traceback(None) from None  # it names the user's own line, and ours would hide it


def buy(request: JobRequest, rows: int, more: Buying) -> Predictions:
    """Have it done for so many examples, and wait. Raises ExecutionFailed when nothing came of it, and warns when there
    are outputs for some of them only."""
    with ExitStack() as stack:
        network = more.get("client") or stack.enter_context(Client())
        tracker = stack.enter_context(tracking(request, lambda row: None, more.get("watch")))
        result = follow(network, network.submit(request, wait=False), tracker)
    found = Predictions(warn_of_errors(finish(result, pin=more.get("pin", False))))
    if len(found.outputs) < rows:
        message = f"there are outputs for the first {len(found.outputs)} of {rows} examples: {found.reason}"
        warnings.warn(message, stacklevel=3)
    return found
