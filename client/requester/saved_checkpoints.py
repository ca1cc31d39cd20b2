"""The folder `JOB.checkpoints` beside a training's result: a weights file for each saved step, and an index."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec

from ...common.files import read_or_map, write_atomically
from ...protocol.envelope.cid import cid_of
from ...protocol.errors import LocalError
from ...protocol.limits.shared import MICRO
from ...protocol.ports.machine import Blob, BlobFile
from ...scheduler.buyer.purchase.saved_states import SavedStates

INDEX = "index.json"


class CheckpointIndex(msgspec.Struct, frozen=True):
    """What a job with `eval_steps` or `save_steps` has left. Empty for any other job."""

    steps: tuple[int, ...] = ()  # that have a file
    missing: tuple[int, ...] = ()  # that were ordered, and that nobody has provided
    validation_loss: dict[int, float] = {}  # by step, as the workers say
    best_step: int | None = None  # whose weights are the job's result, if it was ordered with `best`
    best: dict[str, str | int] = {}  # their `uri` and `bytes`. The receipt has those of the last step.


def checkpoints_folder(results: Path, job: str) -> Path:
    return results / f"{job}.checkpoints"


def checkpoint_files(results: Path, job: str) -> dict[int, Path]:
    """By step, as far as they are still there."""
    paths = {step: _file(checkpoints_folder(results, job), step) for step in read_index(results, job).steps}
    return {step: path for step, path in paths.items() if path.is_file()}


def written_checkpoints(results: Path, job: str) -> dict[int, Path]:
    """By step, of a job that may still run and so have no index."""
    paths = checkpoints_folder(results, job).glob("checkpoint-*.safetensors")
    return {int(step): path for path in paths if (step := path.stem.removeprefix("checkpoint-")).isdecimal()}


def read_index(results: Path, job: str) -> CheckpointIndex:
    """Raises LocalError if it is damaged."""
    path = checkpoints_folder(results, job) / INDEX
    try:
        return msgspec.json.decode(path.read_bytes(), type=CheckpointIndex) if path.exists() else CheckpointIndex()
    except (OSError, msgspec.MsgspecError) as error:
        raise LocalError(f"{path} cannot be read: {error}", field="job", fix="restore or remove it") from None


def checkpoints_json(files: Mapping[str, str], job: str) -> dict[str, Any]:
    """For a command's output, given a job's files: `checkpoints`, the folder, and `best_step`, where it has them."""
    if "weights" not in files or not (index := read_index(results := Path(files["weights"]).parent, job)).steps:
        return {}
    best = {} if index.best_step is None else {"best_step": index.best_step}
    return {"checkpoints": str(checkpoints_folder(results, job)), **best}


def write_checkpoint(program: Blob, checkpoint: Blob, step: int, results: Path, job: str) -> bytes | memoryview:
    """One weights file, without the index; returns its content. Raises OSError."""
    from ...executor.program.document import decode_document  # numpy takes 11 MB, and few jobs save checkpoints
    from ...executor.steps.delivery import saved_weights

    (folder := checkpoints_folder(results, job)).mkdir(exist_ok=True)
    write_atomically(_file(folder, step), weights := saved_weights(decode_document(_read(program)), _read(checkpoint)))
    return weights


def write_checkpoints(saved: SavedStates, last: bytes | memoryview, results: Path, job: str) -> bytes | memoryview:
    """Returns the job's result: the best weights if they were ordered, else the `last`. Raises OSError."""
    folder = checkpoints_folder(results, job)
    result = last
    best_step = saved.best_step
    folder.mkdir(exist_ok=True)
    steps = sorted({*saved.checkpoints, saved.last_step}) if saved.order.save_steps else []
    for step in steps:
        if step == saved.last_step:
            write_atomically(_file(folder, step), last)
        else:
            weights = write_checkpoint(saved.program, saved.checkpoints[step], step, results, job)
            result = weights if step == best_step else result
    losses = {step: metrics[0] / MICRO for step, metrics in sorted(saved.evaluations.items())}
    best = dict[str, str | int](uri=f"ipfs://{cid_of(result)}", bytes=len(result)) if best_step else {}
    index = CheckpointIndex(tuple(steps), tuple(saved.missing), losses, best_step, best)
    write_atomically(folder / INDEX, msgspec.json.format(msgspec.json.encode(index), indent=1))
    return result


def _read(blob: Blob) -> bytes | memoryview:
    return memoryview(read_or_map(blob.path))[: blob.size] if isinstance(blob, BlobFile) else blob


def _file(folder: Path, step: int) -> Path:
    return folder / f"checkpoint-{step}.safetensors"
