"""Captures a training job in a subprocess, so that the gateway loads neither torch nor a user's model and data.

`python -m cyxnode.gateway.capture KIND FOLDER` reads the request from standard input. It writes the packed job and the
outcome to FOLDER, and for a fine-tuning also the adapter's configuration.
"""

from __future__ import annotations

import os
import sys
import threading
import time
import warnings
from pathlib import Path
from typing import Any

import msgspec
import psutil
import trio

from ..client.requester.adapter import write_adapter_config
from ..client.requester.packed import read_packed, write_packed
from ..common.files import link_or_copy
from ..common.platforms import is_linux
from ..frontend.finetuning.settings import FinetuneSettings
from ..frontend.graphs.request import GraphJobRequest
from ..frontend.ipfs.uri import is_ipfs
from ..frontend.request import prepare_request, training_request
from ..frontend.spec.graph_request import graph_spec
from ..protocol.causes import cause_of_exit
from ..protocol.errors import ExecutionFailed, LocalError, TransientError
from ..protocol.units import Precision
from ..scheduler.buyer.request import JobRequest
from ..scheduler.buyer.terms import terms_of
from .limits import FILE_MAX_BYTES

PACKED = "training.order"
OUTCOME = "outcome.json"
GRAPH_JOB_MEMORY_BYTES = 8 * 1024**3
GRAPH_JOB_FILE_MAX_BYTES = 2 * 1024**3  # per written file, since an upload may unpack to far more than its size
MEMORY_POLL_S = 0.05


class TuningRequest(msgspec.Struct, frozen=True, kw_only=True):
    """The input for capturing a fine-tuning job.

    `model` is a hub name, the folder of a model or adapter, or a GGUF file. `train` and `validation` are file paths.
    """

    model: str
    train: str
    validation: str | None
    epochs: int
    batch_size: int | None
    learning_rate: float
    seed: int
    precision: Precision | None = None
    gpu_precision: Precision = "bf16"  # the default of a GPU-sized job
    objective: str | None = None
    beta: float | None = None
    intervals: dict[str, Any] = {}  # `eval_steps`, `save_steps` and `best` of `Recipe`
    terms: dict[str, Any] = {}  # for `terms_of`


class _Outcome(msgspec.Struct, frozen=True):
    notes: tuple[str, ...] = ()
    refusal: tuple[str, str, str] | None = None  # a LocalError as message, field and fix


async def capture(spec: GraphJobRequest | TuningRequest, folder: Path) -> tuple[JobRequest, tuple[str, ...]]:
    """Capture a job in a subprocess, and return its request with any notes and warnings.

    Raises LocalError for a problem with the model or data, and ExecutionFailed if the process dies. For a graph job,
    `folder` is the process's home and scratch space, so it sees no stored dataset and leaves nothing behind.
    """
    kind = "finetuning"
    home = None
    environment = None
    if isinstance(spec, GraphJobRequest):
        kind = "graph"
        home = folder
        environment = {**os.environ, "CYXNODE_HOME": str(folder), "TMPDIR": str(folder), "CUDA_VISIBLE_DEVICES": ""}
    command = (sys.executable, "-s", "-P", "-m", __name__, kind, str(folder))
    process = await trio.run_process(
        command,
        stdin=msgspec.json.encode(spec),
        capture_stdout=True,
        capture_stderr=True,
        check=False,
        cwd=home,
        env=environment,
    )
    if process.returncode:
        raise ExecutionFailed(cause_of_exit(process.returncode, process.stderr))
    outcome = msgspec.json.decode(await trio.Path(folder / OUTCOME).read_bytes(), type=_Outcome)
    if outcome.refusal is not None:
        message, field, fix = outcome.refusal
        raise LocalError(message, field=field, fix=fix)
    return await trio.to_thread.run_sync(read_packed, folder / PACKED), outcome.notes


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


def _capture_graph(spec_json: bytes, _: Path) -> tuple[JobRequest, tuple[str, ...]]:
    _limit_resources()

    from ..frontend.jobs.graph_job import graph_job
    from ..frontend.jobs.job import prepare
    from ..frontend.readers.ipfs import download

    spec = msgspec.json.decode(spec_json, type=GraphJobRequest)
    job, term_values = graph_job(graph_spec(msgspec.structs.asdict(spec)))
    terms = terms_of(term_values)
    try:
        if is_ipfs(spec.dataset_uri):
            download(spec.dataset_uri, FILE_MAX_BYTES)  # `prepare` finds this copy
        prepared = prepare(job)
    except TransientError as error:
        raise LocalError(str(error), field="dataset_uri", fix="try again later") from None
    return training_request(prepared, terms), prepared.notes


def _capture_finetuning(spec_json: bytes, folder: Path) -> tuple[JobRequest, tuple[str, ...]]:
    from ..client.training.training import check_by_shapes
    from ..frontend.finetuning.lora import lora_job

    spec = msgspec.json.decode(spec_json, type=TuningRequest)
    training = {name: getattr(spec, name) for name in ("epochs", "batch_size", "learning_rate", "seed", "precision")}
    if spec.validation is not None:
        training["validation"] = _link_as(folder / "validation.jsonl", spec.validation)
    data = _link_as(folder / "train.jsonl", spec.train)
    settings = FinetuneSettings(objective=spec.objective, beta=spec.beta)
    training |= {name: value for name, value in (spec.intervals | spec.terms).items() if value is not None}
    job, terms, config = lora_job(spec.model, data, settings, training, check_by_shapes, lambda: spec.gpu_precision)
    write_adapter_config(config, folder)
    return prepare_request(job, **terms), ()


def _link_as(link: Path, file: str) -> Path:
    """Link `file` to `link`, whose suffix tells the dataset readers its format, and return `link`."""
    link.unlink(missing_ok=True)
    link_or_copy(Path(file), link)
    return link


def _main(kind: str, folder: Path) -> None:
    try:
        with warnings.catch_warnings(record=True) as caught_warnings:
            request, notes = (_capture_graph if kind == "graph" else _capture_finetuning)(
                sys.stdin.buffer.read(), folder
            )
            write_packed(request, folder / PACKED)
        outcome = _Outcome(
            (*notes, *(str(warning.message) for warning in caught_warnings if warning.filename == "cyxnode"))
        )
    except LocalError as error:
        outcome = _Outcome(refusal=(error.message, error.field, error.fix))
    (folder / OUTCOME).write_bytes(msgspec.json.encode(outcome))


if __name__ == "__main__":
    _main(sys.argv[1], Path(sys.argv[2]))
