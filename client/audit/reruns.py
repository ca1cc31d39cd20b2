"""Links an audited job to its rerun, so that asking again pays nothing.

The link is the rerun's run name, which the journal stores before the job is announced. The initial weights are copied
to `audits/` in the buyer's identity, because a long rerun may outlast the order's blobs.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from msgspec import UNSET, structs

from ...common.files import read_or_map, write_atomically
from ...executor.data.tensors import read_tensors, write_tensors
from ...executor.program.document import decode_document
from ...executor.steps.delivery import first_weights
from ...ledger.locks import FileLock
from ...protocol.errors import DamagedRecord, LocalError, file_errors
from ...protocol.order import TrainOrder
from ...scheduler.buyer.log.job_log import JobLog
from ...scheduler.buyer.log.phases import JobPhase
from ..requester.job_index import JobIndex
from ..requester.results import ensure_writable
from .comparison import Comparison, compare_runs
from .paid_run import PaidRun, read_paid_run

AUDITS_FOLDER = "audits"
_NAME_PREFIX = "audit-"


def rerun_name(run: PaidRun) -> str:
    return _NAME_PREFIX + run.name


def audited_runs(job_index: JobIndex, job_log: JobLog) -> list[PaidRun]:
    """Return a job's run and, if it is itself a rerun, those that it repeats, newest first."""
    runs = [read_paid_run(job_index, job_log)]
    while job_log.placed is not None and job_log.placed.name.startswith(_NAME_PREFIX):
        job = job_log.placed.name.removeprefix(_NAME_PREFIX)
        if not job_index.is_id(job) or job_index.find(job).number >= job_log.number:
            break
        job_log = job_index.find(job)
        runs.append(read_paid_run(job_index, job_log))
    return runs


def find_rerun(job_index: JobIndex, runs: list[PaidRun]) -> JobLog | None:
    """Return the latest rerun of the first of `runs`, if it is still open or has a result that can be compared."""
    job_log = next(iter(job_index.named(rerun_name(runs[0]))), None)
    if job_log is None or job_log.job is None:
        return None
    if not job_log.ended:
        return job_log
    if job_log.phase is not JobPhase.SETTLED and "receipt" not in job_index.results(job_log):
        return None
    rerun = read_paid_run(job_index, job_log)
    # A step that fails only in the rerun is a finding, whereas a cancelled rerun shows nothing.
    is_complete = rerun.steps == runs[0].steps or bool(rerun.claims[-1].fault)
    # The buyer, or a client of its gateway, can give any job a rerun's name.
    is_independent = all(rerun.workers.isdisjoint(run.workers) for run in runs)
    return job_log if is_complete and is_independent and _repeats(rerun.order, runs[0].order) else None


def _repeats(order: TrainOrder, original: TrainOrder) -> bool:
    """Return whether two orders are equal, apart from an early stop and the upload of a gated model."""
    names = ["secret", "patience"]
    if order.steps < original.steps:
        names += ["steps", "epochs", "optimizer_table"]
    if original.gated_files and order.hub is UNSET:
        names += ["fixed", "hub"]
    return structs.replace(order, **{name: getattr(original, name) for name in names}) == original


@contextmanager
def sole_audit(identity: Path, job_log: JobLog) -> Iterator[None]:
    """Keep other processes from buying a rerun of the same job."""
    lock = FileLock(ensure_writable(identity / AUDITS_FOLDER) / f"{job_log.number}.lock")
    if not lock.acquire():
        raise LocalError("another process is auditing it", field="job_id", fix="wait for that command to end")
    try:
        yield
    finally:
        lock.release(remove=True)


def start_file(identity: Path, order: TrainOrder) -> Path:
    return identity / AUDITS_FOLDER / f"{order.program[-16:]}-{order.first_state[-16:]}.safetensors"


def save_start(identity: Path, order: TrainOrder, blobs: Mapping[str, bytes | memoryview]) -> None:
    """Store the initial weights, against which the distances are measured."""
    path = start_file(identity, order)
    weights = first_weights(decode_document(blobs[order.program]), blobs[order.first_state])
    with file_errors(path, field="data dir", fix="free some disk space"):
        write_atomically(path, write_tensors(weights))


def compare_with(identity: Path, original: PaidRun, rerun: PaidRun) -> Comparison:
    """Compare a run with its rerun, after `save_start`."""
    path = start_file(identity, rerun.order)
    try:
        start = read_tensors(read_or_map(path))
    except (OSError, ValueError) as error:
        raise DamagedRecord(str(path), error, fix="delete it, and run this command again") from None
    return compare_runs(start, original.output(), rerun.output(), original.order.precision)
