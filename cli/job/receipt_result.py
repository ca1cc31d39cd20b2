"""Hashes a job's result file, and compares it with the receipt."""

from __future__ import annotations

import struct
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import msgspec
from msgspec import UNSET

from ...client.requester.attaching import as_delivered
from ...client.requester.job_index import RESULTS
from ...client.requester.local_paths import file_places
from ...client.requester.saved_checkpoints import checkpoint_files, read_index
from ...client.requester.script_results import SCRIPT_FILES, read_stored_result
from ...common.files import read_or_map
from ...protocol.envelope import codec
from ...protocol.envelope.cid import cid_of
from ...protocol.errors import LocalError, RemoteError, file_errors
from ...protocol.evidence.frozen.protocol1 import Answered
from ...protocol.evidence.receipt import RECEIPT_MAX_BYTES, format_of, open_receipt
from ...protocol.evidence.replies import Replies, Reply
from ...protocol.evidence.responses import ResponseOutput, SignedResponse
from ...protocol.inference import ToolCall
from ...protocol.scripts import ScriptResult

_FIX = "give this job's own result with --result; its buyer gets it with cyxnode job result JOB"


@dataclass(frozen=True, slots=True)
class ResultCheck:
    """One line for each file that matches the receipt, and one for each thing that could not be compared."""

    checked: tuple[str, ...] = ()
    not_checked: tuple[str, ...] = ()


def check_result(receipt: dict[str, Any], receipt_path: Path, result_path: Path | None) -> ResultCheck:
    """Hash `result_path`, or else the result beside a valid receipt. Raises LocalError if it is another result."""
    uri = receipt["result"].get("uri")
    if uri is None and "answer" in receipt["result"]:
        paths = [result_path] if result_path is not None else _files_beside(receipt_path, receipt["job"])[0]
        if paths:
            return ResultCheck(tuple(_check_responses(path, receipt) for path in paths))
    if uri is None:
        if result_path is not None:
            raise LocalError("this receipt names no result file", field="result", fix="leave out --result")
        return ResultCheck(not_checked=("the response's text",) if receipt["result"] else ())
    if result_path is None:
        paths, not_checked = _files_beside(receipt_path, receipt["job"])
    else:
        paths = [result_path]
        not_checked = []
    checked = []
    for path in paths:
        if _compare(path, uri):
            checked.append(f"result: {path.name} has the hash that the receipt names")
            if len(as_delivered(_read_result(path))) != path.stat().st_size:
                not_checked.append(f"the description of the inputs in {path.name}, which its buyer has added")
            if path.suffix == ".manifest" and (script_result := read_stored_result(path)) is not None:
                script_check = _check_script_files(path, script_result)
                checked += script_check.checked
                not_checked += script_check.not_checked
            continue
        problem = f"{path.name} lacks the token ids that the hash covers, which are saved since release 0.5.0"
        if result_path is not None:
            raise LocalError(problem, field="result", fix="leave out --result")
        not_checked.append(f"the result: {problem}")
    return ResultCheck(tuple(checked), tuple(not_checked))


def _check_script_files(manifest: Path, result: ScriptResult) -> ResultCheck:
    """Hash the log and the files beside a script's manifest. Raises LocalError if one of them differs."""
    folder = manifest.with_suffix(f".{SCRIPT_FILES['folder']}")
    places = file_places(folder, result.files)
    cids = {manifest.with_suffix(".log"): result.log} | {
        places[entry.path]: entry.cid for entry in result.regular_files
    }
    present_paths = list(filter(Path.is_file, cids))
    for path in present_paths:
        if cid_of(_read_result(path)) != cids[path]:
            fix = "move the folder and the log away, and download them again with cyxnode job result JOB"
            raise LocalError(f"{path} does not have the hash that {manifest.name} names", field="result", fix=fix)
    missing_count = len(cids) - len(present_paths)
    return ResultCheck(
        (f"result: {len(present_paths):,} of the script's {len(cids):,} files, counting its log, have their hashes",),
        (f"{missing_count:,} of the script's files, which are not beside the receipt",) if missing_count else (),
    )


def _files_beside(receipt_path: Path, job: str) -> tuple[list[Path], list[str]]:
    """Return the result files in a receipt's folder, and a line for each thing there that its hash does not cover."""
    folder = receipt_path.parent
    paths = []
    not_checked = []
    for name in dict.fromkeys((receipt_path.name.removesuffix(".receipt.json"), job)):
        index = read_index(folder, name)
        for path in filter(Path.exists, (folder / f"{name}.{suffix}" for suffix in (*RESULTS.values(), "manifest"))):
            if index.steps and index.best_step not in (None, index.steps[-1]):
                not_checked.append(f"{path.name}: it is the best checkpoint, and a receipt covers the last one")
                paths += [file for step, file in checkpoint_files(folder, name).items() if step == index.steps[-1]]
            else:
                paths.append(path)
        others = (f"{name}.{suffix}" for suffix in ("adapter", "checkpoints", "combined.safetensors"))
        not_checked += [f"{other}, which has no hash in the receipt" for other in others if (folder / other).exists()]
    if not paths:
        not_checked.insert(0, "the result: its file is not beside the receipt (use --result FILE)")
    return paths, not_checked


def _read_result(path: Path) -> bytes | memoryview:
    with file_errors(path, field="result", fix=_FIX):
        if not path.is_file():
            raise LocalError(f"{path} is not a file", field="result", fix=_FIX)
        return read_or_map(path)


def _check_responses(path: Path, receipt: dict[str, Any]) -> str:
    """Check that a file has all responses of the receipt's conversation as its worker signed them, and say so."""
    settlement = open_receipt(receipt)
    contract = settlement.contract
    mismatch = LocalError(f"{path} does not have the responses that the worker signed", field="result", fix=_FIX)
    try:
        document = codec.read_json(bytes(_read_result(path)[:RECEIPT_MAX_BYTES]))
        envelopes = document["signed"]
        for number, (answer, envelope) in enumerate(zip(document["answers"], envelopes, strict=True), 1):
            response = msgspec.convert(answer | {"signed": envelope}, SignedResponse)
            signed = format_of(receipt).open_envelope(bytes.fromhex(envelope), settlement.network.genesis, Answered)
            digest = ResponseOutput(response.text, (), response.reasoning, response.tool_calls).digest
            signed_values = (signed.sender, signed.message.job, signed.message.number, signed.message.digest)
            if signed_values != (contract.worker, contract.job, number, digest):
                raise mismatch
        if bytes.fromhex(envelopes[-1]) != settlement.evidence.answered:
            raise mismatch
    except (ValueError, TypeError, LookupError, RecursionError, RemoteError, msgspec.ValidationError):
        raise mismatch from None
    return f"result: the worker signed the text of every response in {path.name}"


def _compare(path: Path, uri: str) -> bool:
    """Return whether a file could be compared with `uri`. Raises LocalError if it differs or cannot be read."""
    data = _read_result(path)
    if path.suffix == ".json" and len(data) <= RECEIPT_MAX_BYTES:
        try:
            document = codec.read_json(bytes(data))
            if "answers" in document and "token_ids" not in document:
                return False
            data = _delivered_replies(document)
        except (ValueError, TypeError, LookupError, OverflowError, RecursionError, struct.error):
            raise LocalError(f"{path} is not a complete file of answers", field="result", fix=_FIX) from None
    if f"ipfs://{cid_of(as_delivered(data))}" != uri:
        raise LocalError(f"{path} does not have the hash that the receipt names", field="result", fix=_FIX)
    return True


def _delivered_replies(document: dict[str, Any]) -> bytes:
    """Rebuild the bytes that the worker delivered from a file of answers."""
    replies = tuple(
        Reply(
            text=answer["text"],
            tokens=struct.pack(f"<{answer['tokens_generated']:d}I", *token_ids),
            prompt_tokens=answer["prompt_tokens"],
            stop_reason=answer["stop_reason"],
            reasoning=answer.get("reasoning", UNSET),
            calls=tuple(ToolCall(**call) for call in answer.get("tool_calls", ())) or UNSET,
        )
        for answer, token_ids in zip(document["answers"], document["token_ids"], strict=True)
    )
    return codec.encode(Replies(replies=replies))
