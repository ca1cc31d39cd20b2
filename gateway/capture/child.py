"""The capture process, which is started as `python -m cyxnode.gateway.capture.child FOLDER`.

For each line on standard input, it reads a call of a `ModelService` method from FOLDER, writes the reply there, and
prints a line. It exits when standard input closes.
"""

from __future__ import annotations

import os
import sys
import threading
import time
import warnings
from collections.abc import Mapping
from contextlib import nullcontext, suppress
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Any

import psutil

from ...client.record.describing import spec_settings
from ...client.requester.adapter import AdapterPlan
from ...common.frame_stack import reserves_frames
from ...common.garbage import collecting_rarely
from ...common.library_imports import import_tracer, import_transformers, without_unused_libraries
from ...common.message_files import read_message, write_message
from ...common.phases import begin_phase, reporting_phases
from ...common.platforms import is_linux
from ...common.postponed import enable_postponing
from ...prepare.datasets.eval_cases import CaseDraw, TrainedPrompts
from ...prepare.editor.reports import GraphData, ModelTrial
from ...prepare.ipfs.uri import is_ipfs
from ...prepare.spec import FinetuneSpec, GraphSpec, JobSpec
from ...protocol.errors import CyxError, ExecutionFailed, LocalError, TransientError
from ...scheduler.buyer.capacity import NoNodeFits
from ...scheduler.buyer.terms import terms_of
from ..limits import FILE_MAX_BYTES
from .messages import CapturedRun, CaptureTask, Reply
from .progress import IMPORTING, LOADING_TOKENIZER, ProgressWriter

if TYPE_CHECKING:
    from ...prepare.finetuning.inspection import Inspector
    from ...prepare.jobs.job import PreparedJob
    from ...prepare.readers.table_kinds import TableKind

GRAPH_JOB_MEMORY_BYTES = 8 * 1024**3
GRAPH_JOB_FILE_MAX_BYTES = 2 * 1024**3  # per written file, since an upload may unpack to far more than its size
MEMORY_POLL_S = 0.05


class ModelService:
    """Does all the work of one run that needs its model. The methods below `capture` need its result."""

    def __init__(self, progress: ProgressWriter | None = None) -> None:
        self._progress = progress
        self._inspector: Inspector | None = None

    def preview(self, task: CaptureTask) -> dict[str, Any]:
        """Load the tokenizer unless the last call has, and check the data if there is any. Returns a `DataReport`."""
        begin_phase(IMPORTING)
        import_transformers()
        from ...prepare.finetuning.inspection import Inspector
        from .hub_access import check_hub_access

        spec = task.spec
        assert isinstance(spec, FinetuneSpec) and self._progress is not None
        begin_phase(LOADING_TOKENIZER)
        if not task.is_owner:
            check_hub_access(spec)
        if self._inspector is None or not self._inspector.suits(spec):
            self._inspector = Inspector(spec)
        begin_phase("reading the data")
        _download_from_ipfs(spec)
        for report in map(asdict, self._inspector.reports(spec)):
            self._progress.publish(report)
            if self._progress.is_interrupted:
                break
        return report

    def describe_data(self, spec: GraphSpec) -> GraphData:
        from ...prepare.editor.describing import describe_data

        _download_from_ipfs(spec)
        return describe_data(spec)

    def read_kind(self, spec: GraphSpec) -> TableKind:
        """Return whether an upload holds texts, images, or numbers and categories."""
        from ...prepare.readers.opening import opened
        from ...prepare.readers.table_kinds import source_kind

        with suppress(LocalError), opened(spec.dataset_uri) as content:  # The screen that gets it reports the error.
            return source_kind(content)
        return "unclear"

    def try_model(self, spec: GraphSpec, weights: Path, row: Mapping[str, str]) -> ModelTrial:
        """Run a trained graph on the spec's data, or else on `row`."""
        from ...prepare.editor.trying import try_model

        _download_from_ipfs(spec)
        return try_model(spec.value("model_definition"), weights, spec.dataset_uri or row)

    def read_cases(self, spec: FinetuneSpec, limit: int, trained: TrainedPrompts) -> CaseDraw:
        from ...prepare.finetuning.eval_data import read_cases

        _download_from_ipfs(spec)
        return read_cases(spec.value("data"), spec, limit, trained)

    def capture(self, task: CaptureTask) -> CapturedRun:
        begin_phase(IMPORTING)
        from ...client.training.training import Training
        from ...prepare.jobs.job_request import CachedJob
        from ...prepare.jobs.recipe import warn

        spec = task.spec
        _download_from_ipfs(spec)
        resolved: JobSpec
        prepared: PreparedJob | CachedJob
        guessing = {}
        if isinstance(spec, GraphSpec):
            with collecting_rarely():
                from ...prepare.datasets.guessing import guessing_metrics
                from ...prepare.jobs.graph_job import graph_job
                from ...prepare.jobs.job import prepare

                import_tracer()
            job, terms = graph_job(spec)
            prepared = prepare(job)
            resolved = spec.resolved(precision=prepared.order.precision)
            adapter = ""
            guessing = guessing_metrics(prepared.train, prepared.held_out, spec.value("loss"), prepared.preprocessing)
        else:
            from ...client.training.captures.reuse import Captures
            from ...client.training.finetuning import Finetuning
            from .hub_access import check_hub_access

            assert isinstance(spec, FinetuneSpec)
            if not task.is_owner:
                check_hub_access(spec)
            captures = Captures(task.home, before_capture=import_transformers)
            self._finetuning = Finetuning(spec, gpu_precision=lambda: task.gpu_precision, captures=captures)
            prepared = self._finetuning.job
            terms = self._finetuning.terms
            resolved = self._finetuning.resolved
            adapter = AdapterPlan(self._finetuning.config).encode()
        for note in prepared.notes:
            warn(note)
        self._plan = Training(prepared, terms_of(terms), adapter).plan
        rounds = self._plan.rounds
        return CapturedRun(
            self._plan.request,
            spec_settings(spec, resolved),
            has_final_metrics=not isinstance(prepared, CachedJob) and bool(prepared.dataset_metrics),
            rounds=0 if rounds is None else rounds.rounds,
            first_round=[] if rounds is None else rounds.first_round,
            cases=prepared.cases,
            trained_keys=prepared.trained_keys,
            classes=prepared.classes,
            guessing=guessing,
        )

    def advise(self, refusal: NoNodeFits) -> LocalError:
        """Return the refusal of a fine-tuning together with the settings that would fit a node."""
        return _plain_refusal(self._finetuning.advise(refusal))

    def measure(self, weights: bytes | memoryview) -> Mapping[str, float]:
        assert self._plan.measure is not None
        return self._plan.measure(weights)

    def call_rounds(self, method: str, *arguments: object) -> Any:
        return getattr(self._plan.rounds, method)(*arguments)

    def reply_to(self, method: str, *arguments: object) -> Reply:
        """Call one of the other methods, and collect its warnings for the user."""
        value = None
        failure: CyxError | None = None
        with warnings.catch_warnings(record=True) as caught_warnings, reporting_phases(self._progress):
            warnings.filterwarnings("always", module=r"cyxnode\Z")
            try:
                value = getattr(self, method)(*arguments)
            except CyxError as error:
                failure = _plain_refusal(error) if isinstance(error, LocalError) else ExecutionFailed(str(error))
        notes = [str(warning.message) for warning in caught_warnings if warning.filename in ("cyxnode", __file__)]
        return Reply(value, failure, notes)


def _plain_refusal(error: LocalError) -> LocalError:
    """Drop an error's subclass, whose module could make the gateway import torch."""
    return LocalError(error.message, field=error.field, fix=error.fix)


def _download_from_ipfs(spec: JobSpec) -> None:
    """Fetch data within the size limit of an upload. The readers then find these copies."""
    from ...prepare.readers.ipfs import download

    for name, value in spec.given().items():
        if spec.settings()[name].is_path and is_ipfs(value):
            try:
                download(value, FILE_MAX_BYTES)
            except TransientError as error:
                raise LocalError(str(error), field=name, fix="try again later") from None


def _limit_resources() -> None:
    """Limit this process's memory and file sizes.

    Only Linux enforces a memory limit, so elsewhere a thread watches the usage. Windows cannot limit file sizes.
    """
    if not is_linux():
        threading.Thread(target=_watch_memory, daemon=True).start()
    if sys.platform != "win32":
        import resource

        limits = {resource.RLIMIT_DATA: GRAPH_JOB_MEMORY_BYTES} if is_linux() else {}
        for kind, limit in (limits | {resource.RLIMIT_FSIZE: GRAPH_JOB_FILE_MAX_BYTES}).items():
            soft, hard = resource.getrlimit(kind)
            resource.setrlimit(kind, (limit if soft == resource.RLIM_INFINITY else min(soft, limit), hard))


def _watch_memory() -> None:
    while psutil.Process().memory_info().rss <= GRAPH_JOB_MEMORY_BYTES:
        time.sleep(MEMORY_POLL_S)
    print(f"out of memory: the job needs more than {GRAPH_JOB_MEMORY_BYTES >> 30} GiB", file=sys.stderr, flush=True)
    os._exit(1)


@without_unused_libraries()
@reserves_frames
def _main(folder: Path) -> None:
    signals = os.dup(1)
    os.dup2(2, 1)  # What a library prints must not be taken for a reply.
    enable_postponing()  # The planning of a training imports libp2p, which this process never uses.
    service = ModelService(ProgressWriter(folder))
    is_first_call = True  # It imports the libraries.
    while sys.stdin.buffer.readline():
        method, *arguments = read_message(folder)
        is_graph = method == "capture" and isinstance(arguments[0].spec, GraphSpec)
        is_graph = is_graph or method in ("describe_data", "read_kind", "try_model")
        if is_graph or method == "read_cases":
            _limit_resources()
        with collecting_rarely() if is_first_call and not is_graph else nullcontext():
            write_message(service.reply_to(method, *arguments), folder)
        is_first_call = False
        os.write(signals, b"\n")


if __name__ == "__main__":
    _main(Path(sys.argv[1]))
