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
from .attaching import as_delivered, with_preprocessing
from .delivery import deliver

INDEX = "index.json"


class CheckpointIndex(msgspec.Struct, frozen=True):
    """The checkpoints and evaluations of a job with `eval_steps` or `save_steps`. It is empty for other jobs."""

    steps: tuple[int, ...] = ()  # steps that have a weights file
    missing: tuple[int, ...] = ()  # requested steps that no worker delivered
    validation_loss: dict[int, float] = {}  # by step, as reported by the workers
    best_step: int | None = None  # the step that supplied the result, for a job with `best`
    best: dict[str, str | int] = {}  # `uri` and `bytes` of the best weights; the receipt describes the last ones


def checkpoints_folder(results: Path, job: str) -> Path:
    return results / f"{job}.checkpoints"


def checkpoint_files(results: Path, job: str) -> dict[int, Path]:
    """Return the indexed checkpoint files that still exist, by step."""
    paths = {step: _file(checkpoints_folder(results, job), step) for step in read_index(results, job).steps}
    return {step: path for step, path in paths.items() if path.is_file()}


def written_checkpoints(results: Path, job: str) -> dict[int, Path]:
    """Return the checkpoint files on disk by step. This also works for a running job, which has no index yet."""
    paths = checkpoints_folder(results, job).glob("checkpoint-*.safetensors")
    return {int(step): path for path in paths if (step := path.stem.removeprefix("checkpoint-")).isdecimal()}


def read_index(results: Path, job: str) -> CheckpointIndex:
    """Read a job's checkpoint index, which is empty if the file is missing. Raises LocalError if it is damaged."""
    path = checkpoints_folder(results, job) / INDEX
    try:
        return msgspec.json.decode(path.read_bytes(), type=CheckpointIndex) if path.exists() else CheckpointIndex()
    except (OSError, msgspec.MsgspecError) as error:
        raise LocalError(f"{path} cannot be read: {error}", field="job", fix="restore or remove it") from None


def checkpoints_json(files: Mapping[str, str], job: str) -> dict[str, Any]:
    """Return the JSON fields `checkpoints` (the folder) and `best_step`, if the job with these files has them."""
    if "weights" not in files:
        return {}
    results = Path(files["weights"]).parent
    index = read_index(results, job)
    if not index.steps:
        return {}
    best = {} if index.best_step is None else {"best_step": index.best_step}
    return {"checkpoints": str(checkpoints_folder(results, job)), **best}


def write_checkpoint(
    program: Blob, checkpoint: Blob, step: int, results: Path, job: str, preprocessing: bytes = b""
) -> bytes | memoryview:
    """Write one weights file without updating the index, and return its content. Raises OSError."""
    from ...executor.program.document import decode_document  # numpy takes 11 MB, and few jobs save checkpoints
    from ...executor.steps.delivery import saved_weights

    folder = checkpoints_folder(results, job)
    folder.mkdir(exist_ok=True)
    weights = with_preprocessing(saved_weights(decode_document(_read(program)), _read(checkpoint)), preprocessing)
    deliver(_file(folder, step), weights)
    return weights


def write_checkpoints(
    states: SavedStates, last_weights: bytes | memoryview, results: Path, job: str, preprocessing: bytes = b""
) -> bytes | memoryview:
    """Write all checkpoints and their index.

    Returns the best weights if the job asked for them, and otherwise `last_weights`. Raises OSError.
    """
    folder = checkpoints_folder(results, job)
    result = last_weights
    best_step = states.best_step
    folder.mkdir(exist_ok=True)
    steps = sorted({*states.checkpoints, states.last_step}) if states.order.save_steps else []
    for step in steps:
        if step == states.last_step:
            deliver(_file(folder, step), last_weights)
        else:
            weights = write_checkpoint(states.program, states.checkpoints[step], step, results, job, preprocessing)
            result = weights if step == best_step else result
    losses = {step: metrics[0] / MICRO for step, metrics in sorted(states.evaluations.items())}
    delivered = as_delivered(result)
    best = dict[str, str | int](uri=f"ipfs://{cid_of(delivered)}", bytes=len(delivered)) if best_step else {}
    index = CheckpointIndex(tuple(steps), tuple(states.missing), losses, best_step, best)
    write_atomically(folder / INDEX, msgspec.json.format(msgspec.json.encode(index), indent=1))
    return result


def _read(blob: Blob) -> bytes | memoryview:
    return memoryview(read_or_map(blob.path))[: blob.size] if isinstance(blob, BlobFile) else blob


def _file(folder: Path, step: int) -> Path:
    return folder / f"checkpoint-{step}.safetensors"
