"""Finds the adapter of one of the buyer's fine-tuning jobs, and downloads it if necessary."""

from __future__ import annotations

import re
from contextlib import closing
from dataclasses import dataclass, replace
from pathlib import Path
from tempfile import TemporaryDirectory

import msgspec
import trio

from .....client.limits import CHECKPOINT_POLL_S, ID_SHOWN, JOB_PREFIX_MIN_CHARS
from .....client.record.job_record import Selection
from .....client.requester.adapter import AdapterPlan, plan_of_job, write_adapter_config, write_adapter_weights
from .....client.requester.integrity import set_aside_damaged
from .....client.requester.job_index import JobIndex, is_share
from .....client.requester.run_files import find_job, has_name_of_base, may_have_adapter, stored_adapter
from .....client.requester.script_results import is_script
from .....client.requester.session import JobSession
from .....common.files import read_or_map
from .....common.text import plain
from .....protocol.errors import LocalError, file_errors
from .....protocol.units import NodeId
from .....scheduler.buyer.log.job_log import JobLog
from ...router.providers import HostedModel
from .adapter_folder import base_of, read_adapter

_SUFFIX = re.compile(r"(.+):(?:base|(?:checkpoint|ckpt-step)-([0-9]{1,9}))")


@dataclass(frozen=True, slots=True)
class AdapterName:
    """The parts of SOURCE, SOURCE:checkpoint-STEP or SOURCE:base. OpenAI's spelling ckpt-step-STEP works too."""

    text: str
    source: str
    step: int | None = None
    is_base: bool = False

    @staticmethod
    def parse(text: str) -> AdapterName:
        if (match := _SUFFIX.fullmatch(text)) is None:
            return AdapterName(text, text)
        return AdapterName(text, match[1], None if match[2] is None else int(match[2]), match[2] is None)

    def select(self, adapter: HostedModel) -> HostedModel:
        """Return the adapter under this name, or its base model if the name asks for that."""
        return replace(base_of(adapter) if self.is_base else adapter, name=self.text)


def find_adapter_job(job_index: JobIndex, name: AdapterName) -> JobLog | None:
    """Return the job that a model's name stands for. One that cannot have an adapter counts only by its whole id.

    Raises LocalError if the name is ambiguous, unless it clearly means no job with an adapter.
    """
    source = name.source
    if name.text == source and (namesakes := job_index.named(source)):
        _refuse_name_of_base(job_index, source, namesakes)
    try:
        job_log = find_job(job_index, source)
    except LocalError:
        job_logs = job_index.latest(-1, Selection(name=source))
        is_id_prefix = not job_logs and len(source) >= JOB_PREFIX_MIN_CHARS
        if is_id_prefix or any(map(may_have_adapter, job_logs)):
            raise
        return None
    return job_log if job_log is not None and (may_have_adapter(job_log) or job_index.is_id(source)) else None


def _refuse_name_of_base(job_index: JobIndex, name: str, namesakes: list[JobLog]) -> None:
    """Raise LocalError if one of these jobs has its base's name, as the fine-tunings up to 0.8.0 had by default.

    Whether a node serves the base now is not asked, since the name must not change its meaning when that node is off.
    """
    for job_log in namesakes:
        if has_name_of_base(job_log) and not _is_name_chosen(job_index, job_log):
            job = job_log.name[:ID_SHOWN]
            fix = (
                f"give {job} for the fine-tuning; for the base, give {job}:base, or the id of a served model from "
                "`cyxnode market models`"
            )
            raise LocalError(f"{plain(name)} can mean your fine-tuning or its base model", field="model", fix=fix)


def _is_name_chosen(job_index: JobIndex, job_log: JobLog) -> bool:
    if (record := job_index.record(job_log)) is None:
        return False
    with closing(record):
        settings = record.settings()
    return settings is not None and bool(settings.given.get("run_name"))


def job_of_folder(job_index: JobIndex, folder: Path) -> JobLog | None:
    """Return the latest job that wrote its adapter, or one of its checkpoints, to `folder`."""
    folder = folder.resolve()
    if folder.name.startswith("checkpoint-"):
        folder = folder.parent
    records = job_index.newest(Selection(kind="train"), -1)
    for job_log in (job_log for record in records for job_log in reversed(job_index.logs_of(record))):
        if job_log.placed is not None and job_log.placed.adapter:
            plan = msgspec.json.decode(plan_of_job(job_log, job_index.folder), type=AdapterPlan)
            if plan.folder_for(job_log.name, job_index.results_folder(job_log)).resolve() == folder:
                return job_log
    return None


def with_origin(adapter: HostedModel, job_log: JobLog | None) -> HostedModel:
    """Add which node has trained an adapter, and to which nodes that job was limited."""
    if job_log is None or job_log.placed is None:
        return adapter
    trainer = None if job_log.bound is None else NodeId(job_log.bound.worker)
    return replace(adapter, trainer=trainer, only=frozenset(map(NodeId, job_log.placed.nodes)))


async def job_adapter(session: JobSession, job_log: JobLog, name: AdapterName) -> HostedModel:
    """Return a job's adapter or checkpoint, after waiting for it if the job still runs. Raises LocalError."""
    assert job_log.placed is not None
    job = job_log.name
    if job_log.placed.adapter and not is_share(job_log):
        weights = await (_result(session, job) if name.step is None else _checkpoint(session, job, name.step))
        plan = plan_of_job(job_log, session.folder)
        adapter = await trio.to_thread.run_sync(_read_result, plan, weights, name.text)
    else:
        if is_script(job_log.kind):
            await session.result(job, checkpoints=name.step is not None)
        try:
            folder = stored_adapter(session.job_index, session.job_index.find(job), name.step)
        except LocalError as error:
            raise error.for_field("model") from None
        adapter = await trio.to_thread.run_sync(read_adapter, folder, name.text)
    return name.select(with_origin(adapter, session.job_index.find(job_log.name)))


async def _result(session: JobSession, job: str) -> Path:
    job_log = session.job_index.find(job)
    files = session.job_index.results(job_log)
    damage: list[str] = await trio.to_thread.run_sync(set_aside_damaged, files) if job_log.ended else []
    if not job_log.ended or "weights" not in files or damage:
        result = await session.result(job)
        if "weights" not in result.files:
            problem = f"job {job[:ID_SHOWN]} has no adapter: {result.reason or result.view.label}"
            raise LocalError(problem, field="model", fix=f"see cyxnode job explain {job[:ID_SHOWN]}")
        return Path(result.files["weights"])
    return Path(files["weights"])


async def _checkpoint(session: JobSession, job: str, step: int) -> Path:
    has_ended = False
    while step not in (paths := session.checkpoints(job)):
        if has_ended or step < max(paths, default=0):
            steps = ", ".join(map(str, sorted(paths)))
            fix = f"choose one of the steps {steps}" if paths else "train with --save-steps"
            raise LocalError(f"job {job[:ID_SHOWN]} has no checkpoint of step {step}", field="model", fix=fix)
        with trio.move_on_after(CHECKPOINT_POLL_S):  # Following a job downloads its checkpoints.
            await session.ended(job)
            has_ended = True
    return paths[step]


def _read_result(plan: str, weights: Path, name: str) -> HostedModel:
    """Export a job's weights anew, since the user may have moved or changed the job's output folder."""
    with (
        file_errors(weights.parent, field="model", fix="make it writable, or free some disk space"),
        TemporaryDirectory(dir=weights.parent, ignore_cleanup_errors=True) as folder,
    ):
        write_adapter_config(msgspec.json.decode(plan, type=AdapterPlan).config, Path(folder))
        write_adapter_weights(read_or_map(weights), Path(folder))
        return read_adapter(Path(folder), name)
