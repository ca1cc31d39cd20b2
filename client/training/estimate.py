"""Estimates the price and duration of a training or fine-tuning job before anything is paid."""

from __future__ import annotations

from contextlib import nullcontext
from os import PathLike
from typing import TYPE_CHECKING, Any

from ...common.phases import begin_phase
from ...common.screen import showing_phases
from ...prepare.datasets.homes import datasets_in
from ...prepare.spec import FinetuneSpec
from ...protocol.errors import LocalError
from ...scheduler.buyer.terms import terms_of
from ..requester.client import Client, check_reachable, home_of, identity_of, in_session
from ..requester.estimate import Estimate, no_fit
from ..requester.session import JobSession
from ..requester.stored_limits import TRAIN, spec_with_stored_limits, with_stored_limits
from .preflight import check_data, check_finetuning, check_settings, with_run_adapters

if TYPE_CHECKING:
    from torch import nn
    from transformers import Trainer

    from .finetuning import Finetuning
    from .training import Training

_OUTPUT_SETTINGS = ("output", "pin", "report_to", "tensorboard", "watch")


def estimate(
    model: nn.Module | Trainer | str | PathLike[str], data: Any = None, *, client: Client | None = None, **settings: Any
) -> Estimate:
    """Return what live nodes would ask for a job and how long they would take, without ordering or paying anything. It
    takes the arguments of `train` with a module, and those of `finetune` with a model's name or folder.

    `Client.estimate` does the same for a `Job`, a `PredictJob` or a job file. Raises LocalError for invalid input.
    """
    settings = {name: value for name, value in settings.items() if name not in _OUTPUT_SETTINGS}
    with showing_phases(), datasets_in(home_of(client)):
        try:
            training, finetuning = _prepare(model, data, settings, client or Client())
        except LocalError as error:
            raise error.with_traceback(None) from None  # the message cites the user's line; our frames hide it
        with Client() if client is None else nullcontext(client) as network:
            result = training.estimate(network)
            if finetuning is None or not result.reason:
                return result
            refusal = in_session(network, JobSession.shortfall, training.request)
        return result if refusal is None else no_fit(finetuning.advise(refusal))


def _prepare(
    model: nn.Module | str | PathLike[str], data: Any, settings: dict[str, Any], client: Client
) -> tuple[Training, Finetuning | None]:
    if not isinstance(model, str | PathLike):
        return _prepare_module(model, data, settings, client), None
    keywords = {"model": model, "data": data, **settings}
    spec, objects = FinetuneSpec.from_keywords(keywords | with_run_adapters(keywords, identity_of(client)))
    spec = spec_with_stored_limits(home_of(client), spec)
    check_finetuning(spec)
    check_reachable(client)
    from .captures.reuse import Captures
    from .finetuning import Finetuning
    from .training import Training

    captures = Captures(home_of(client), before_capture=lambda: begin_phase("loading PyTorch and transformers"))
    finetuning = Finetuning(spec, client, objects, captures=captures)
    return Training(finetuning.job, terms_of(finetuning.terms)), finetuning


def _prepare_module(module: nn.Module, data: Any, settings: dict[str, Any], client: Client) -> Training:
    from ...prepare.jobs.job import prepare
    from ...prepare.jobs.job_file import OTHER_NAMES
    from ...prepare.jobs.settings import job_and_rest
    from .training import Training

    check_settings(settings)
    job, rest = job_and_rest({**settings, "model": module} | ({} if data is None else {"data": data}), OTHER_NAMES)
    check_data(data)
    check_reachable(client)
    return Training(prepare(job), terms_of(with_stored_limits(home_of(client), TRAIN, rest)))
