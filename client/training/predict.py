"""Batch prediction, either on this machine or as a paid job on the network that jurors verify."""

from __future__ import annotations

import warnings
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any, Unpack, overload

import torch
from torch import Tensor, nn

from ...executor.data.tensors import read_tensors
from ...executor.steps.layout import aligned_copy
from ...prepare.capture.untouched import preserve_state
from ...prepare.datasets.homes import datasets_in
from ...prepare.jobs.data import load_named
from ...prepare.jobs.fitting import tensors_of
from ...prepare.jobs.module import mixing_types, on_model_device
from ...prepare.jobs.predictions import BATCH, ModelInputs, model_inputs, prediction_request
from ...prepare.jobs.untrained import check_module_is_trained
from ...protocol.errors import LocalError
from ...protocol.order import OUTPUTS
from ...protocol.units import Precision
from ...scheduler.buyer.request import JobRequest, JobUpdate
from ...scheduler.buyer.terms import TermKeywords, terms_of
from ..limits import EVALUATION_BATCH
from ..requester.client import Client, check_reachable, home_of
from ..requester.finishing import warn_of_errors
from ..requester.pinning import check_pin
from ..requester.result import Result
from ..requester.stored_limits import PREDICT, with_stored_limits
from ..runs.plan import RunPlan
from .following import follow, tracking
from .preflight import check_data, check_settings


class PredictOptions(TermKeywords, total=False):
    """Optional keywords of `predict` for jobs on the network."""

    batch_size: int  # examples that are computed, verified and paid together (default 32)
    precision: Precision  # see `train`
    watch: Callable[[JobUpdate], None]  # called with each event
    client: Client
    pin: bool  # see `train`


class Predictions:
    """The result of a prediction job: `outputs` with one row per example, and the job's outcome, cost and receipt."""

    def __init__(self, result: Result, shows_prices: bool = True) -> None:
        assert result.outputs is not None
        self.outputs = aligned_copy(read_tensors(result.outputs)[OUTPUTS], torch.device("cpu"))
        """One row per example, in input order. A cancelled job has rows for the first examples only."""
        self._shows_prices = shows_prices
        self.job = result.job
        self.outcome = result.outcome
        """How the job has ended."""
        self.reason = result.reason
        """Why there are fewer outputs than examples. It is empty if the job completed."""
        self.verification = result.verification
        """What was verified."""
        self.receipt = result.receipt
        """The job's signed evidence, or None if part of it could not be fetched."""
        self.cost_micro_cyx = result.cost_micro_cyx
        self.money = result.money

    def __repr__(self) -> str:
        shape = " x ".join(map(str, self.outputs.shape))
        suffix = f" for {self.money}" if self._shows_prices else f", {self.verification.verdict}"
        return f"<Predictions {self.job} {self.outcome}{suffix}: {shape}>"


@overload
def predict(module: nn.Module, data: Any, *, size: int | None = None) -> Tensor: ...
@overload
def predict(
    module: nn.Module, data: Any, *, budget: str | float, size: int | None = None, **more: Unpack[PredictOptions]
) -> Predictions: ...
def predict(
    module: nn.Module,
    data: Any,
    *,
    budget: str | float | None = None,
    size: int | None = None,
    **more: Unpack[PredictOptions],
) -> Tensor | Predictions:
    """Run `module` in `eval()` mode on `data` and return the outputs in order.

    Without `budget` it runs on this machine and returns a tensor. With a `budget` in CYX (0 means the highest live
    price) it runs on the network and returns `Predictions`; Ctrl-C then cancels the job, and completed work is paid and
    returned.

    `data` is anything that `train` accepts, with or without targets. `size` resizes images to that height and width.
    `run.predict` uses the weights and input columns of a training run instead.
    """
    with datasets_in(home_of(more.get("client"))):
        check_prediction(data, budget, more)
        examples = model_inputs(module, load_named(data, size=size))
    if budget is None:
        return outputs(module, examples)
    check_module_is_trained(module)
    return predict_on_network(capture_prediction(module, examples, budget, more), examples.columns.rows, more)


def check_prediction(data: Any, budget: str | float | None, options: PredictOptions) -> None:
    """Raise for a missing file or network, and for settings that a prediction on this machine would ignore."""
    if budget is not None:
        check_settings({**options, "budget": budget})
        check_data(data)
        check_pin(options.get("pin", False))
        check_reachable(options.get("client") or Client())
    for name in ("precision", "max_cost", "instalment", "min_jurors", "no_jury", "node", "wait", "pin"):
        if budget is None and options.get(name) is not None:
            raise LocalError("applies only to predictions on the network", field=name, fix="give a budget too")


def outputs(module: nn.Module, examples: ModelInputs) -> Tensor:
    """Run `module` on this machine, in batches that bound memory use, and return the concatenated outputs."""
    batch_outputs = []
    with preserve_state(module), mixing_types(module), torch.no_grad():
        module.eval()
        for first in range(0, examples.columns.rows, EVALUATION_BATCH):
            batch = tensors_of(examples.columns, slice(first, first + EVALUATION_BATCH))
            batch_outputs.append(examples.run_with_diagnosis(module, on_model_device(module, batch)).cpu())
    return torch.cat(batch_outputs)


def capture_prediction(
    module: nn.Module, examples: ModelInputs, budget: str | float, options: PredictOptions
) -> JobRequest:
    """Capture a prediction job. Raises LocalError if no node would accept it."""
    home = home_of(options.get("client") or Client())
    try:
        return prediction_request(
            module,
            examples,
            options.get("batch_size", BATCH),
            terms_of(with_stored_limits(home, PREDICT, {**options, "budget": budget or None})),
            options.get("precision"),
        )
    except LocalError as error:
        raise error.with_traceback(None) from None  # the message cites the user's line; our frames hide it


def predict_on_network(request: JobRequest, rows: int, options: PredictOptions) -> Predictions:
    """Submit a prediction job with `rows` examples and wait for its outputs.

    Warns if some outputs are missing, and raises ExecutionFailed if there are none.
    """
    with ExitStack() as stack:
        network = options.get("client") or stack.enter_context(Client())
        tracker = stack.enter_context(tracking(request, lambda row: None, options.get("watch")))
        outcome = follow(network, RunPlan(request), tracker, pin=options.get("pin", False))
    predictions = Predictions(warn_of_errors(outcome.result), tracker.progress.display.shows_prices)
    if len(predictions.outputs) < rows:
        message = f"there are outputs for the first {len(predictions.outputs)} of {rows} examples: {predictions.reason}"
        warnings.warn(message, stacklevel=3)
    return predictions
