"""What a job left behind: its files, and how it ended, as JSON and as lines."""

from __future__ import annotations

import json
import shutil
import tempfile
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import asdict
from hashlib import sha256
from pathlib import Path
from typing import Any

import trio

from ...common.files import write_atomically
from ...common.text import size_text
from ...protocol.errors import LocalError
from ...protocol.evidence.replies import open_replies
from ...protocol.units import JobKind
from ...scheduler.buyer.log.account import Money
from ...scheduler.buyer.request import JobResult
from ..json_keys import with_standard_keys
from .job_index import RESULT_FILES, RESULTS
from .result import Result
from .saved_checkpoints import checkpoints_json, write_checkpoints

BRINGS: Mapping[JobKind, str] = {"train": "weights", "predict": "outputs", "infer": "answers", "converse": "answers"}
"""Which of RESULTS a job of each kind leads to."""


def writable(folder: Path) -> Path:
    """The folder, made if it is missing. LocalError when nothing can be written there: said before money moves."""
    with _told(folder):
        folder.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryFile(dir=folder) as probe:
            probe.write(b"?")
    return folder


def check_free_space(folder: Path, needed_bytes: int) -> None:
    """LocalError when a result of this size would not fit: said before money moves."""
    free = shutil.disk_usage(folder).free
    if free < needed_bytes:
        said = f"{folder}: the result takes {size_text(needed_bytes)}, and {size_text(free)} are free"
        raise LocalError(said, field="output", fix="free some disk space, or choose another folder")


def saver(folder: Path) -> Callable[[bytes | memoryview], Awaitable[None]]:
    """Puts a result into `folder` before anything is signed for it. LocalError when that is impossible."""

    async def save(result: bytes | memoryview) -> None:
        with _told(folder):
            await trio.Path(folder).mkdir(parents=True, exist_ok=True)
            await trio.to_thread.run_sync(lambda: write_atomically(_held(folder, result), result))

    return save


def save_result(result: JobResult, folder: Path) -> dict[str, str]:
    """Put result and receipt, as far as they are there, into `folder`; returns the paths by what they are."""
    files = {}
    with _told(folder, f"free some disk space, then download them with: cyxnode job result {result.name}"):
        folder.mkdir(parents=True, exist_ok=True)
        if result.result is not None:
            held = _held(folder, result.result)
            what = BRINGS[result.kind]
            path = folder / f"{result.name}.{RESULT_FILES[what]}"
            if what == "answers":
                _write_json(path, {"answers": replies_of(result)})
                held.unlink(missing_ok=True)
            else:
                data = result.result
                if result.saved is not None:
                    data = write_checkpoints(result.saved, data, folder, result.name)
                if data is result.result and held.exists() and held.stat().st_size == len(data):
                    held.replace(path)
                else:
                    write_atomically(path, data)
                    held.unlink(missing_ok=True)
            files[what] = str(path)
        if result.receipt is not None:
            files["receipt"] = _write_receipt(folder, result.name, result.receipt)
    return files


def save_combined(
    job: str, weights: bytes | memoryview, receipts: Mapping[str, Any], folder: Path
) -> tuple[str, list[str]]:
    """The same for a training on several nodes, with `receipts` by job; returns the paths of weights and receipts."""
    path = folder / f"{job}.combined.safetensors"
    with _told(folder):
        folder.mkdir(parents=True, exist_ok=True)
        write_atomically(path, weights)
        return str(path), [_write_receipt(folder, name, receipt) for name, receipt in receipts.items()]


def _write_receipt(folder: Path, job: str, receipt: Any) -> str:
    _write_json(path := folder / f"{job}.receipt.json", receipt)
    return str(path)


def _write_json(path: Path, value: Any) -> None:
    """In UTF-8, whatever the terminal speaks: what is paid for is not lost for its letters."""
    write_atomically(path, json.dumps(value, indent=1, ensure_ascii=False).encode())


def _held(folder: Path, result: bytes | memoryview) -> Path:
    """Where a result lies until its job has ended: no second copy need fit on the disk."""
    return folder / f"{sha256(result).hexdigest()[:16]}.result"


@contextmanager
def _told(folder: Path, fix: str = "free some disk space, or choose another folder") -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise LocalError(f"{folder}: {error.strerror}", field="output", fix=fix) from None


def replies_of(result: JobResult) -> list[dict[str, Any]]:
    """The answers in the order of their prompts; none of a job without prompts."""
    if BRINGS[result.kind] != "answers" or result.result is None:
        return []
    return [
        {
            "text": reply.text,
            "prompt_tokens": reply.prompt_tokens,
            "tokens_generated": len(reply.tokens) // 4,
            "stop_reason": reply.stop_reason,
        }
        for reply in open_replies(bytes(result.result))
    ]


def money_json(money: Money) -> dict[str, Any]:
    """A job's account, as every command's JSON has it."""
    return {"cost_micro_cyx": money.cost_micro_cyx, "locked_micro_cyx": money.locked_micro_cyx, "money": asdict(money)}


def summary(result: Result) -> dict[str, Any]:
    """A job's end as JSON."""
    receipt = result.receipt or {}
    files = result.files
    fields = {
        "job_id": result.job,
        "status": result.status,
        "reason": result.reason,
        "result_cid": receipt.get("result", {}).get("uri", "").removeprefix("ipfs://"),
        **{what: files.get(what, "") for what in RESULTS},
        "results": list(result.answers),
        "receipt": files.get("receipt", ""),
        **checkpoints_json(files, result.job),
        "completed_in_ms": receipt.get("completed_in_ms", 0),
        **money_json(result.money),
        "paid": receipt.get("paid", {}),
        "verified_by": receipt.get("verified_by", []),
        "held_out": dict(result.validation_metrics),
        "training_metrics": dict(result.training_metrics),
        "training_loss": dict(result.training_loss),
        **result.worker_figures,
        "timeline_ms": receipt.get("timeline_ms", {}),
        **{what: files[what] for what in ("adapter", "pinned") if what in files},
    }
    return with_standard_keys(fields)
