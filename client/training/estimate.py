"""`estimate`: the price and time of a training or fine-tuning, before anything is paid."""

from __future__ import annotations

from contextlib import nullcontext
from dataclasses import fields
from os import PathLike, fspath
from typing import Any

from torch import nn

from ...frontend.finetuning.settings import FinetuneSettings, module_names
from ...frontend.jobs.job import prepare
from ...frontend.jobs.job_file import OTHER_NAMES
from ...frontend.jobs.settings import job_and_rest
from ...protocol.errors import LocalError
from ...scheduler.buyer.terms import terms_of
from ..requester.client import Client
from ..requester.estimate import Estimate
from .training import Training, check_by_shapes

_ABOUT_THE_RESULT = ("output", "pin", "report_to", "tensorboard", "watch")


def estimate(
    model: nn.Module | str | PathLike[str], data: Any, *, client: Client | None = None, **settings: Any
) -> Estimate:
    """Return what live nodes would ask for a job and how long they would take, without ordering or paying anything. It
    takes the arguments of `train` with a module, and those of `finetune` with a model's name or folder.

    `Client.estimate` does the same for a `Job`, a `PredictJob` or a job file. Raises LocalError for invalid input.
    """
    settings = {name: value for name, value in settings.items() if name not in _ABOUT_THE_RESULT}
    try:
        if isinstance(model, str | PathLike):
            from ...frontend.finetuning.lora import lora_job  # says what to install if peft is missing

            own = {one.name: settings.pop(one.name) for one in fields(FinetuneSettings) if one.name in settings}
            own = {name: fspath(one) if isinstance(one, PathLike) else one for name, one in own.items()}
            own["target_modules"] = module_names(own.get("target_modules"))
            job, rest, _ = lora_job(model, data, FinetuneSettings(**own), settings, check_by_shapes)
        else:
            job, rest = job_and_rest({**settings, "model": model, "data": data}, OTHER_NAMES)
        terms = terms_of(rest)
        training = Training(prepare(job), terms)
    except LocalError as error:
        raise error.with_traceback(None) from None  # it names the user's own line, and ours would hide it
    with Client() if client is None else nullcontext(client) as network:
        return training.estimate(network)
