"""Turns a captured training job into the plan that the driver runs, on one node or several.

A job from the cache gets its plan without importing torch.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ...prepare.jobs.job_request import CachedJob
from ...prepare.jobs.recipe import flag
from ...prepare.request import training_request
from ...protocol.errors import LocalError
from ...scheduler.buyer.capacity import NoNodeFits
from ...scheduler.buyer.request import JobRequest
from ...scheduler.buyer.terms import JobTerms, terms_of
from ..record.describing import prepared_settings
from ..requester.client import Client
from ..requester.estimate import Estimate
from ..requester.pinning import check_pin
from ..runs.driver import Driver
from ..runs.hosts import ClientHost, run_blocking
from ..runs.plan import RunPlan
from .reporters import check_reporters

if TYPE_CHECKING:
    from ...prepare.jobs.job import Job, PreparedJob
    from .team import Team

_NARROWEST_BYTES = 2  # the smallest element size of an uploaded weight


class Training:
    """A captured training run.

    `request` describes the whole run. If the terms set `nodes`, `team` divides it into one job per node and round.
    """

    def __init__(
        self,
        job: PreparedJob | CachedJob,
        terms: JobTerms,
        adapter: str = "",
        *,
        quiet: bool = False,
        advise: Callable[[NoNodeFits], LocalError] | None = None,
    ) -> None:
        """Build the request, or raise LocalError if no node would accept it. `adapter` is an encoded `AdapterPlan`."""
        if terms.rounds and not terms.nodes:
            raise LocalError("has no effect without nodes", field="rounds", fix="give nodes too, or leave it out")
        self.job = job
        self.advise = advise
        """Adds the settings that would fit to the refusal of a job that fits no node."""
        self.request = replace(training_request(job, terms, quiet=quiet), adapter=adapter)
        self.team: Team | None = None
        if terms.nodes:
            from . import team

            self.team = team.Team(self.prepared, terms)

    @property
    def prepared(self) -> PreparedJob:
        return with_model(self.job)

    @property
    def plan(self) -> RunPlan:
        """The run in the form that the driver starts."""
        return self.plan_for(None)

    def plan_for(self, identity: Path | None) -> RunPlan:
        """Return the plan for the identity in this folder, which then keeps a copy of records that are in memory."""
        return RunPlan(
            self.request,
            measure=self._measure,
            rounds=self.team,
            with_upload=_with_upload,
            describe=partial(prepared_settings, self.job, self.request.terms, identity),
            shown_notes=self.job.notes,
            trained_keys=self.job.trained_keys,
            classes=self.job.classes,
        )

    def estimate(self, client: Client) -> Estimate:
        return run_blocking(Driver(ClientHost(client)).estimate(self.plan))

    def _measure(self, weights: bytes | memoryview) -> dict[str, float]:
        if isinstance(self.job, CachedJob):  # A job with such metrics is never cached.
            return {}
        from .measuring import dataset_metrics

        return dataset_metrics(self.job, weights)


def with_model(job: PreparedJob | CachedJob) -> PreparedJob:
    assert not isinstance(job, CachedJob), "a caller that needs the model has to tell `Captures`"
    return job


def _with_upload(request: JobRequest) -> JobRequest:
    from ...prepare.jobs.hub_upload import with_weights_uploaded

    return with_weights_uploaded(request)


def checked_terms(settings: Mapping[str, Any]) -> JobTerms:
    """Parse the job's terms from the settings named in OTHER_NAMES.

    Raises LocalError if they are invalid, or if the requested pinning or reporting is unavailable.
    """
    terms = terms_of(settings)
    if (pin := flag("pin", settings.get("pin", False))) and terms.nodes:
        fix = "leave it out, and add the folder of run.save to IPFS"
        raise LocalError("does not work with nodes: no receipt covers the combined weights", field="pin", fix=fix)
    check_pin(pin)
    check_reporters(terms.report_to)
    return terms


def check_by_shapes(job: Job, settings: Mapping[str, Any]) -> None:
    """Validate a fine-tuning with placeholder weights, before the real ones are downloaded for upload.

    It raises the same LocalError as the real weights would, except for problems that depend on their values.
    """
    from ...executor.steps.order import check_order
    from ...prepare.capture.placeholders import weights_follow
    from ...prepare.capture.tracing import quietly_exporting
    from ...prepare.finetuning.loss import with_chunked_loss  # needs the `finetune` extra
    from ...prepare.jobs.hub_weights import check_upload_size
    from ...prepare.jobs.job import prepare

    terms = checked_terms(settings)
    # During an export, libraries skip the checks that would read tensor values.
    with weights_follow(), quietly_exporting():
        prepared = prepare(with_chunked_loss(job))
        frozen = check_order(prepared.order, prepared.blobs).frozen.tensors
        check_upload_size(_NARROWEST_BYTES * sum(math.prod(tensor.held.shape) for tensor in frozen if tensor.on_hub))
        Training(prepared, terms, quiet=True)
