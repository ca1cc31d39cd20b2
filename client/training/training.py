"""A captured training on one node or on several, as Python and the command line estimate and run it."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import Any

from ...executor.steps.order import check_order
from ...frontend.capture.placeholders import weights_follow
from ...frontend.capture.tracing import quietly_exporting
from ...frontend.finetuning.loss import with_chunked_loss
from ...frontend.jobs.hub_upload import upload_instead
from ...frontend.jobs.hub_weights import check_upload_size
from ...frontend.jobs.job import Job, PreparedJob, prepare
from ...frontend.jobs.recipe import flag, warn
from ...frontend.request import training_request
from ...protocol.errors import ExecutionFailed, LocalError
from ...scheduler.buyer.terms import JobTerms, terms_of
from ..requester.client import Client
from ..requester.estimate import Estimate, repeated
from ..requester.finishing import finish
from ..requester.locations import RESULTS_FOLDER
from ..requester.pinning import check_pin
from ..requester.result import Result
from .following import ProgressTracker, follow
from .measuring import measured_whole
from .reporters import check_reporters
from .team import Team

_NARROWEST_BYTES = 2  # of an uploaded weight


class Training:
    """`request` is for all of it. With `nodes` among its terms, `team` divides it into many jobs."""

    def __init__(self, prepared: PreparedJob, terms: JobTerms, adapter: str = "", *, quiet: bool = False) -> None:
        """Raises LocalError for whatever no node would take. `adapter`: see `JobRequest`."""
        if terms.rounds and not terms.nodes and not quiet:
            warn("rounds has no effect without nodes")
        self.prepared = prepared
        self.measure = partial(measured_whole, prepared)
        self.request = replace(training_request(prepared, terms, quiet=quiet), adapter=adapter)
        self.team = Team(prepared, terms) if terms.nodes else None

    def estimate(self, client: Client) -> Estimate:
        if self.team is None:
            return client.estimate(self.request)
        return repeated(client.estimate(self.team.first_round[0]), self.team.jobs, self.team.rounds)

    def run(self, client: Client, diary: ProgressTracker, *, pin: bool = False) -> tuple[Result, list[Result]]:
        """The finished result, and the jobs that it was made of. See `follow`."""
        if self.team is None:
            jobs = [result := self._run_one(client, diary)]
        else:
            result, jobs = self.team.run(client, diary)
        adapter = self.request.adapter
        folder = client.account.folder / RESULTS_FOLDER if adapter else None
        result = finish(result, adapter=adapter, folder=folder, measure=self.measure, pin=pin)
        diary.conclude(result, self.prepared.order.steps)
        return result, jobs

    def _run_one(self, client: Client, diary: ProgressTracker) -> Result:
        job = client.submit(self.request, wait=False)
        try:
            return follow(client, job, diary)
        except ExecutionFailed:
            if (other := upload_instead(self.request, client.result(job).unsold_reasons)) is None:
                raise
        return follow(client, client.submit(other, wait=False), diary)


def checked_terms(rest: Mapping[str, Any]) -> JobTerms:
    """Of the settings in OTHER_NAMES. Raises LocalError also if the result could not be pinned or reported."""
    terms = terms_of(rest)
    if (pin := flag("pin", rest.get("pin", False))) and terms.nodes:
        fix = "leave it out, and add the folder of run.save to IPFS"
        raise LocalError("does not work with nodes: no receipt covers the combined weights", field="pin", fix=fix)
    check_pin(pin)
    check_reporters(terms.report_to)
    return terms


def check_by_shapes(job: Job, rest: Mapping[str, Any]) -> None:
    """Order a fine-tuning with placeholders, before its weights are downloaded to be uploaded. Raises the LocalError
    that the real weights would, unless only numbers can show it."""
    terms = checked_terms(rest)
    # as in a trace, libraries skip the checks for which they would read numbers
    with weights_follow(), quietly_exporting():
        prepared = prepare(with_chunked_loss(job))
        frozen = check_order(prepared.order, prepared.blobs).frozen.tensors
        check_upload_size(_NARROWEST_BYTES * sum(math.prod(one.held.shape) for one in frozen if one.on_hub))
        Training(prepared, terms, quiet=True)
