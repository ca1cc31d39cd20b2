"""Lets a run's name or id stand wherever a user gives the path of an adapter, of weights or of a receipt.

    cyxnode export bank --output merged                          the adapter of the run `bank`
    cyxnode submit predict job.py --weights digits:checkpoint-44  the weights that `digits` saved at step 44

An existing path wins over a name. Nothing here joins the network: a run whose files have not arrived is an error, with
the command that fetches them.
"""

from __future__ import annotations

import os
import re
from contextlib import closing, suppress
from pathlib import Path
from typing import Literal

import msgspec

from ...common.files import default_home, read_or_map
from ...common.installer import shell_line
from ...common.text import plain
from ...protocol.errors import LocalError, file_errors
from ...scheduler.buyer.log.job_log import JobLog
from ...scheduler.buyer.log.phases import JobPhase
from ..limits import ID_SHOWN, JOB_PREFIX_MIN_CHARS
from .adapter import AdapterPlan, export_adapter, export_checkpoint, plan_of_job
from .job_index import RESULTS, JobIndex, is_share, open_job_index
from .saved_checkpoints import checkpoint_files
from .script_results import adapter_folders, is_script

Wanted = Literal["adapter", "weights", "result", "receipt"]
_CHECKPOINT = re.compile(r"(.+):checkpoint-([0-9]{1,9})")


def path_or_run(source: str | os.PathLike[str], wanted: Wanted, identity: Path | None, *, field: str) -> Path:
    """Return the path that a user means by `source`. Without an `identity`, that of the default client applies.

    A path that exists, a path object, and a text that names no run are returned as they are, for the caller to check.
    Raises LocalError if the name is ambiguous, or its run has no such file here.
    """
    return _run_file(source, wanted, identity, field) or Path(source)


def model_or_run(source: str, identity: Path | None, *, field: str) -> str:
    """Return the folder of a run's adapter, or `source` itself if that is a model's path or its name on the hub."""
    folder = None if "/" in source else _run_file(source, "adapter", identity, field, may_be_model=True)
    return source if folder is None else str(folder)


def find_job(job_index: JobIndex, text: str) -> JobLog | None:
    """Return the job with this id, id prefix or run name. A very short prefix is more likely a mistyped name."""
    is_too_short = len(text) < JOB_PREFIX_MIN_CHARS and text not in job_index.run_names()
    job_log = None if is_too_short else job_index.lookup(text, whole_run=True)
    return None if job_log is None or job_log.placed is None else job_log


def may_have_adapter(job_log: JobLog) -> bool:
    return job_log.placed is not None and bool(job_log.placed.adapter or is_share(job_log) or is_script(job_log.kind))


def has_name_of_base(job_log: JobLog) -> bool:
    """Return whether a fine-tuning is called like its base model, as those up to release 0.8.0 were by default."""
    if job_log.placed is None or not job_log.placed.adapter:
        return False
    config = msgspec.json.decode(job_log.placed.adapter, type=AdapterPlan).config
    return job_log.placed.name == Path(config.get("base_model_name_or_path") or "").name


def stored_adapter(job_index: JobIndex, job_log: JobLog, step: int | None = None) -> Path:
    """Return the folder of a run's adapter, or that of its checkpoint of `step`. Raises LocalError without a field."""
    if is_share(job_log):
        return _combined_file(job_index, job_log, "adapter", step)
    if is_script(job_log.kind):
        return _script_adapter(job_index, job_log, step)
    if not (plan := plan_of_job(job_log, job_index.folder)):
        raise LocalError(f"{_label(job_log)} is not a fine-tuning", fix="give a run of `cyxnode finetune`, or a folder")
    weights = _stored_file(job_index, job_log, "weights", step)
    results = job_index.results_folder(job_log)
    # The planned folder may have been moved or reused since, so the job's own weights decide which one it is.
    with file_errors(weights, field="", fix=f"make it writable, then run: {_fetch_command(job_index, job_log)}"):
        if step is None:
            return export_adapter(plan, job_log.name, results, read_or_map(weights))
        return export_checkpoint(plan, job_log.name, results, step, read_or_map(weights))


def _run_file(
    source: str | os.PathLike[str], wanted: Wanted, identity: Path | None, field: str, *, may_be_model: bool = False
) -> Path | None:
    if not isinstance(source, str) or not source or _is_existing_path(os.path.expanduser(source), wanted):
        return None
    match = _CHECKPOINT.fullmatch(source) if wanted in ("adapter", "weights") else None
    name, step = (match[1], int(match[2])) if match else (source, None)
    if identity is None:
        from ..account import find_account

        identity = find_account().folder
    with open_job_index(identity.parent, identity.name) as job_index:
        namesakes = job_index.named(name) if may_be_model and step is None else []
        if namesakes and (any(map(has_name_of_base, namesakes)) or not any(map(may_have_adapter, namesakes))):
            return None
        try:
            job_log = job_index.find(name) if job_index.sweep(name) else find_job(job_index, name)
            if job_log is None:
                return None
            if wanted == "adapter":
                return stored_adapter(job_index, job_log, step)
            if wanted == "weights" and is_share(job_log):
                return _combined_file(job_index, job_log, wanted, step)
            if is_share(job_log):
                job_log = job_index.find(name)  # Each node's share has a receipt of its own, which an id chooses.
            return _stored_file(job_index, job_log, wanted, step)
        except LocalError as error:
            raise error.for_field(field) from None


def _is_existing_path(path: str, wanted: Wanted) -> bool:
    """Return whether a path exists and may be what is wanted. `--output NAME` makes a folder, at first empty."""
    with suppress(OSError), os.scandir(path) as entries:
        return wanted == "adapter" and any(entries)
    return os.path.lexists(path)


def _stored_file(job_index: JobIndex, job_log: JobLog, wanted: Wanted, step: int | None) -> Path:
    files = job_index.results(job_log)
    kinds = (*RESULTS, "manifest") if wanted == "result" else (wanted,)
    if (path := next((files[kind] for kind in kinds if kind in files), None)) is None:
        raise _missing(job_index, job_log, wanted)
    if step is None:
        return Path(path)
    checkpoints = checkpoint_files(job_index.results_folder(job_log), job_log.name)
    if step not in checkpoints:
        fix = (
            f"choose one of the steps {', '.join(map(str, checkpoints))}" if checkpoints else "train with --save-steps"
        )
        raise LocalError(f"{_label(job_log)} has no checkpoint of step {step}", fix=fix)
    return checkpoints[step]


def _combined_file(job_index: JobIndex, job_log: JobLog, wanted: Wanted, step: int | None) -> Path:
    """Return the model of a multi-node run, in which each job has trained only a part."""
    path = job_index.run_weights(job_log) if wanted == "weights" else ""
    if wanted == "adapter" and (record := job_index.record(job_log)) is not None:
        with closing(record):
            path = record.files().get("adapter", "")
    if step is not None or not path:
        fix = "give the path of the run's combined result, once the run has ended"
        raise LocalError(f"{_label(job_log)} is one part of a multi-node run", fix=fix)
    return Path(path)


def _script_adapter(job_index: JobIndex, job_log: JobLog, step: int | None) -> Path:
    """Return the one adapter that a script has saved outside of its checkpoints, or in the checkpoint of `step`."""
    if "folder" not in (files := job_index.results(job_log)):
        raise _missing(job_index, job_log, "adapter")
    wanted_name = None if step is None else f"checkpoint-{step}"
    folders = adapter_folders(files)
    folders = [path for path in folders if (path.name if path.name.startswith("checkpoint-") else None) == wanted_name]
    if len(folders) == 1:
        return folders[0]
    fix = "let the script save a PEFT adapter in safetensors format, or give JOB:checkpoint-STEP"
    if folders:
        fix = f"give the folder of one, such as {plain(str(folders[0]))}"
    elif step is not None:
        fix = f"if it has saved that checkpoint: {_fetch_command(job_index, job_log)} --checkpoints"
    raise LocalError(f"{_label(job_log)} has {len(folders) or 'no'} adapters", fix=fix)


def _missing(job_index: JobIndex, job_log: JobLog, wanted: Wanted) -> LocalError:
    """Say whether a file can still be fetched, or does not exist."""
    files = job_index.results(job_log)
    has_result = not files.keys().isdisjoint((*RESULTS, "folder"))
    is_owed = not job_log.ended or job_log.phase is JobPhase.SETTLED or job_log.is_unsaved or "receipt" in files
    if is_owed and not job_log.is_deleted and (wanted == "receipt" or not has_result):
        message = f"the result of {_label(job_log)} is not on this machine yet"
        return LocalError(message, fix=_fetch_command(job_index, job_log))
    cause = "its run was deleted" if job_log.is_deleted else f"it is a {job_log.kind} job"
    cause = cause if job_log.is_deleted or has_result else f"it has ended as {job_log.outcome}"
    return LocalError(f"{_label(job_log)} has no {wanted}: {cause}", fix="see cyxnode job list")


def _fetch_command(job_index: JobIndex, job_log: JobLog) -> str:
    home = job_index.folder.parent
    words = ["cyxnode", "job", "result", job_log.name[:ID_SHOWN]]
    if os.path.abspath(home) != os.path.abspath(default_home()):
        words += ["--home", str(home)]
    if job_index.folder.name != "requester":
        words += ["--name", job_index.folder.name]
    return shell_line(*words)


def _label(job_log: JobLog) -> str:
    return f"job {job_log.name[:ID_SHOWN]}"
