"""Captures a training in a process of its own, so that the gateway holds neither torch nor a key's model and data.

`python -m cyxnode.gateway.capture KIND FOLDER` reads what is wanted from its standard input. It leaves in FOLDER the
packed training and its outcome, and for a fine-tuning the adapter's configuration.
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
from ..protocol.causes import cause_of_exit
from ..protocol.errors import ExecutionFailed, LocalError, TransientError
from ..protocol.units import Precision
from ..scheduler.buyer.request import JobRequest
from ..scheduler.buyer.terms import terms_of
from .limits import FILE_MAX_BYTES

PACKED = "training.order"
OUTCOME = "outcome.json"
GRAPH_JOB_MEMORY_BYTES = 8 * 1024**3
GRAPH_JOB_FILE_MAX_BYTES = 2 * 1024**3  # of each file that it writes: an upload may unpack to far more than its size
MEMORY_POLL_S = 0.05


class TuningRequest(msgspec.Struct, frozen=True, kw_only=True):
    """A fine-tuning. `model`: its name on a hub, its or an adapter's folder, or a GGUF file. The next two are paths."""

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


async def capture(wanted: GraphJobRequest | TuningRequest, folder: Path) -> tuple[JobRequest, tuple[str, ...]]:
    """The request, and notes and warnings about it. Raises LocalError for what is wrong with model or data, and
    ExecutionFailed if the process dies. That of a graph has `folder` as its home and scratch space, so it sees no
    stored dataset and leaves nothing."""
    kind = "finetuning"
    home = None
    environment = None
    if isinstance(wanted, GraphJobRequest):
        kind = "graph"
        home = folder
        environment = {**os.environ, "CYXNODE_HOME": str(folder), "TMPDIR": str(folder), "CUDA_VISIBLE_DEVICES": ""}
    command = (sys.executable, "-s", "-P", "-m", __name__, kind, str(folder))
    done = await trio.run_process(
        command, stdin=msgspec.json.encode(wanted), capture_stdout=True, capture_stderr=True, check=False, cwd=home,
        env=environment,
    )  # fmt: skip
    if done.returncode:
        raise ExecutionFailed(cause_of_exit(done.returncode, done.stderr))
    outcome = msgspec.json.decode(await trio.Path(folder / OUTCOME).read_bytes(), type=_Outcome)
    if outcome.refusal is not None:
        message, field, fix = outcome.refusal
        raise LocalError(message, field=field, fix=fix)
    return await trio.to_thread.run_sync(read_packed, folder / PACKED), outcome.notes


def _limit_resources() -> None:
    """Only Linux enforces a limit of memory, so a thread watches it elsewhere. Windows has no limit of file sizes."""
    if not is_linux():
        threading.Thread(target=_watch_memory, daemon=True).start()
    if sys.platform != "win32":
        import resource

        limits = {resource.RLIMIT_DATA: GRAPH_JOB_MEMORY_BYTES} if is_linux() else {}
        for kind, most in (limits | {resource.RLIMIT_FSIZE: GRAPH_JOB_FILE_MAX_BYTES}).items():
            soft, hard = resource.getrlimit(kind)
            resource.setrlimit(kind, (most if soft == resource.RLIM_INFINITY else min(soft, most), hard))


def _watch_memory() -> None:
    while psutil.Process().memory_info().rss <= GRAPH_JOB_MEMORY_BYTES:
        time.sleep(MEMORY_POLL_S)
    print(f"out of memory: the job needs more than {GRAPH_JOB_MEMORY_BYTES >> 30} GiB", file=sys.stderr, flush=True)
    os._exit(1)


def _graph(given: bytes, _: Path) -> tuple[JobRequest, tuple[str, ...]]:
    _limit_resources()

    from ..frontend.jobs.graph_job import graph_job
    from ..frontend.jobs.job import prepare
    from ..frontend.readers.ipfs import download

    wanted = msgspec.json.decode(given, type=GraphJobRequest)
    job, rest = graph_job(wanted)
    terms = terms_of(rest)
    try:
        if is_ipfs(wanted.dataset_uri):
            download(wanted.dataset_uri, FILE_MAX_BYTES)  # `prepare` finds this copy
        prepared = prepare(job)
    except TransientError as error:
        raise LocalError(str(error), field="dataset_uri", fix="try again later") from None
    return training_request(prepared, terms), prepared.notes


def _finetuning(given: bytes, folder: Path) -> tuple[JobRequest, tuple[str, ...]]:
    from ..client.training.training import check_by_shapes
    from ..frontend.finetuning.lora import lora_job

    wanted = msgspec.json.decode(given, type=TuningRequest)
    training = {name: getattr(wanted, name) for name in ("epochs", "batch_size", "learning_rate", "seed", "precision")}
    if wanted.validation is not None:
        training["validation"] = _named(folder / "validation.jsonl", wanted.validation)
    data = _named(folder / "train.jsonl", wanted.train)
    settings = FinetuneSettings(objective=wanted.objective, beta=wanted.beta)
    training |= {name: value for name, value in (wanted.intervals | wanted.terms).items() if value is not None}
    job, terms, config = lora_job(wanted.model, data, settings, training, check_by_shapes, lambda: wanted.gpu_precision)
    write_adapter_config(config, folder)
    return prepare_request(job, **terms), ()


def _named(link: Path, file: str) -> Path:
    """A file under a name that tells what it is."""
    link.unlink(missing_ok=True)
    link_or_copy(Path(file), link)
    return link


def _main(kind: str, folder: Path) -> None:
    try:
        with warnings.catch_warnings(record=True) as heard:
            request, notes = (_graph if kind == "graph" else _finetuning)(sys.stdin.buffer.read(), folder)
            write_packed(request, folder / PACKED)
        outcome = _Outcome((*notes, *(str(one.message) for one in heard if one.filename == "cyxnode")))
    except LocalError as error:
        outcome = _Outcome(refusal=(error.message, error.field, error.fix))
    (folder / OUTCOME).write_bytes(msgspec.json.encode(outcome))


if __name__ == "__main__":
    _main(sys.argv[1], Path(sys.argv[2]))
