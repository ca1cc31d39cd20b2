"""Saves a job's result and receipt as files, and summarises its outcome as JSON."""

from __future__ import annotations

import json
import shutil
import tempfile
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import asdict
from hashlib import sha256
from pathlib import Path
from typing import Any

import msgspec
import trio

from ...common.files import move_durably, write_atomically
from ...common.text import size_text
from ...protocol.errors import LocalError, file_errors
from ...protocol.evidence.replies import open_replies
from ...protocol.job_kinds import traits
from ...scheduler.buyer.log.account import Money
from ...scheduler.buyer.request import JobResult
from ...scheduler.contract.start_comparison import comparison_json
from .attaching import with_preprocessing
from .delivery import deliver
from .integrity import json_object
from .job_index import RESULT_FILES, RESULTS
from .locations import RESULTS_FOLDER
from .result import Result
from .saved_checkpoints import checkpoints_json, write_checkpoints
from .script_results import SCRIPT_FILES

_FOLDER_FIX = "free some disk space, or choose another folder"


def ensure_writable(folder: Path) -> Path:
    """Create `folder` if needed and return it. Raises LocalError if it is not writable; call this before paying."""
    with file_errors(folder, field="output", fix=_FOLDER_FIX):
        folder.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryFile(dir=folder) as probe:
            probe.write(b"?")
    return folder


def check_free_space(folder: Path, needed_bytes: int) -> None:
    """Raise LocalError if the disk has no space for the result. Call this before paying."""
    free_bytes = shutil.disk_usage(folder).free
    if free_bytes < needed_bytes:
        message = f"{folder}: the result takes {size_text(needed_bytes)}, and {size_text(free_bytes)} are free"
        raise LocalError(message, field="output", fix="free some disk space, or choose another folder")


def result_saver(folder: Path) -> Callable[[bytes | memoryview], Awaitable[None]]:
    """Return a callback that stores a result in `folder` before the buyer signs anything for it.

    The callback raises LocalError if it cannot write.
    """

    async def save(result: bytes | memoryview) -> None:
        with file_errors(folder, field="output", fix=_FOLDER_FIX):
            await trio.Path(folder).mkdir(parents=True, exist_ok=True)
            await trio.to_thread.run_sync(lambda: write_atomically(_staging_path(folder, result), result))

    return save


def save_result(result: JobResult, folder: Path, preprocessing: bytes = b"") -> dict[str, str]:
    """Write a job's result and receipt, where present, into `folder`, and return their paths by kind."""
    files = {}
    fix = f"free some disk space, then download them with: cyxnode job result {result.name}"
    with file_errors(folder, field="output", fix=fix):
        folder.mkdir(parents=True, exist_ok=True)
        if result.result is not None:
            staging_path = _staging_path(folder, result.result)
            kind = traits(result.kind).result
            path = folder / f"{result.name}.{(RESULT_FILES | SCRIPT_FILES)[kind]}"
            if kind == "answers":
                # With the token ids, `receipt verify` can rebuild the bytes that the receipt's hash covers.
                token_ids = [reply.token_ids for reply in open_replies(bytes(result.result))]
                _write_json(path, {"answers": replies_of(result), "token_ids": token_ids})
                staging_path.unlink(missing_ok=True)
            else:
                data = with_preprocessing(result.result, preprocessing)
                if result.saved is not None:
                    data = write_checkpoints(result.saved, data, folder, result.name, preprocessing)
                is_staged = staging_path.exists() and staging_path.stat().st_size == len(data)
                if data is result.result and is_staged and not path.exists():
                    move_durably(staging_path, path)
                else:
                    deliver(path, data)
                    staging_path.unlink(missing_ok=True)
            files[kind] = str(path)
        elif result.responses:
            path = folder / f"{result.name}.{RESULT_FILES['answers']}"
            answers = msgspec.to_builtins(result.responses)
            envelopes = [answer.pop("signed") for answer in answers]
            _write_json(path, {"answers": answers, "signed": envelopes})
            files["answers"] = str(path)
        if result.receipt is not None:
            files["receipt"] = _write_receipt(folder, result.name, result.receipt)
    return files


def folder_of_run(jobs: Sequence[Result], identity: Path) -> Path:
    """Return the folder in which a run's jobs have their results."""
    receipts = (Path(job.files["receipt"]) for job in jobs if "receipt" in job.files)
    return next((receipt.parent for receipt in receipts), identity / RESULTS_FOLDER)


def save_combined(
    job: str, weights: bytes | memoryview, receipts: Mapping[str, Any], folder: Path
) -> tuple[str, list[str]]:
    """Write a multi-node run's combined weights and its `receipts` by job id, and return the paths of both."""
    path = folder / f"{job}.combined.safetensors"
    with file_errors(folder, field="output", fix=_FOLDER_FIX):
        folder.mkdir(parents=True, exist_ok=True)
        deliver(path, weights)
        return str(path), [_write_receipt(folder, name, receipt) for name, receipt in receipts.items()]


def _write_receipt(folder: Path, job: str, receipt: Any) -> str:
    path = folder / f"{job}.receipt.json"
    previous = json_object(path)
    # A rebuilt receipt has other times, but says nothing new unless its result, payment or evidence differs.
    if previous is None or any(previous.get(key) != receipt.get(key) for key in ("result", "paid", "evidence")):
        _write_json(path, receipt)
    return str(path)


def _write_json(path: Path, value: Any) -> None:
    """Write JSON as UTF-8 regardless of the locale, so that an encoding error cannot lose a paid result."""
    deliver(path, json.dumps(value, indent=1, ensure_ascii=False).encode())


def _staging_path(folder: Path, result: bytes | memoryview) -> Path:
    """Return the path that holds a result until its job ends. Renaming it then avoids a second copy on disk."""
    return folder / f"{sha256(result).hexdigest()[:16]}.result"


def replies_of(result: JobResult) -> list[dict[str, Any]]:
    """Return an inference job's completions in prompt order, or an empty list for other jobs."""
    if traits(result.kind).result != "answers" or result.result is None:
        return []
    return [
        {
            "text": reply.text,
            "prompt_tokens": reply.prompt_tokens,
            "tokens_generated": len(reply.tokens) // 4,
            "stop_reason": reply.stop_reason,
        }
        | ({"reasoning": reply.reasoning} if reply.reasoning else {})
        | ({"tool_calls": msgspec.to_builtins(list(reply.calls))} if reply.calls else {})
        for reply in open_replies(bytes(result.result))
    ]


def money_json(money: Money) -> dict[str, Any]:
    """Return the cost fields that all commands include in a job's JSON."""
    return {"cost_micro_cyx": money.cost_micro_cyx, "locked_micro_cyx": money.locked_micro_cyx, "money": asdict(money)}


def summary(result: Result) -> dict[str, Any]:
    """Return the JSON that commands print for a finished job."""
    receipt = result.receipt or {}
    files = result.files
    return {
        "job_id": result.job,
        "job_state": result.job_state,
        "outcome": result.outcome,
        "reason": result.reason,
        "fix": result.fix,
        "steps_done": result.steps_done,
        "steps_ordered": result.steps_ordered,
        "activity": None if result.activity is None else asdict(result.activity),
        "result_cid": receipt.get("result", {}).get("uri", "").removeprefix("ipfs://"),
        **{kind: files.get(kind, "") for kind in RESULTS},
        "results": list(result.answers),
        "receipt": files.get("receipt", ""),
        **checkpoints_json(files, result.job),
        "completed_in_ms": receipt.get("completed_in_ms", 0),
        **money_json(result.money),
        "paid": receipt.get("paid", {}),
        "verified_by": receipt.get("verified_by", []),
        "verification": asdict(result.verification),
        "validation_metrics": dict(result.validation_metrics),
        "training_metrics": dict(result.training_metrics),
        "training_loss": dict(result.training_loss),
        **comparison_json(result.start_comparison),
        **result.worker_figures,
        "timeline_ms": receipt.get("timeline_ms", {}),
        **{kind: files[kind] for kind in ("adapter", "pinned") if kind in files},
    }
