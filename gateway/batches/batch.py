"""The batch record, and the validation of a batch's input file."""

from __future__ import annotations

import secrets
import time
from collections.abc import Iterator
from typing import Annotated, Any, Literal

import msgspec
from msgspec import Meta

from ...protocol.causes import shortened
from ...protocol.errors import LocalError
from ...protocol.json_text import replace_lone_surrogates
from ..files.files import File, Files
from ..limits import BATCH_LINES_MAX, BATCH_WINDOW_S, PROMPT_BODY_MAX_BYTES

Endpoint = Literal["/v1/chat/completions", "/v1/completions", "/v1/responses", "/v1/embeddings"]
Status = Literal["in_progress", "completed", "cancelling", "cancelled", "expired", "failed"]


class Counts(msgspec.Struct, frozen=True, kw_only=True):
    """How many requests a batch has, and how many have completed or failed."""

    total: int
    completed: int = 0
    failed: int = 0


class Batch(msgspec.Struct, frozen=True, kw_only=True):
    """OpenAI's batch object. Times are in Unix seconds."""

    id: str
    endpoint: Endpoint
    input_file_id: str
    created_at: int
    expires_at: int
    request_counts: Counts
    status: Status = "in_progress"
    completion_window: Literal["24h"] = "24h"
    object: Literal["batch"] = "batch"
    metadata: dict[str, str] | None = None
    output_file_id: str | None = None
    error_file_id: str | None = None
    in_progress_at: int | None = None
    cancelling_at: int | None = None
    cancelled_at: int | None = None
    completed_at: int | None = None
    expired_at: int | None = None
    failed_at: int | None = None
    errors: dict[str, Any] | None = None


class Line(msgspec.Struct, kw_only=True):
    """One request in a batch's input file. Its response carries the same `custom_id`."""

    custom_id: Annotated[str, Meta(max_length=512)]
    url: str
    body: msgspec.Raw
    method: Literal["POST"] = "POST"


class _Body(msgspec.Struct):
    stream: bool | None = None


def new_batch(files: Files, file: File, endpoint: Endpoint, metadata: dict[str, str] | None) -> Batch:
    """Validate every line of `file` and return a batch for it. Raises a LocalError that names the invalid line."""
    if file.purpose != "batch":
        raise LocalError(
            f"was uploaded with purpose {file.purpose}", field="input_file_id", fix="upload it with purpose=batch"
        )
    files.check_quota(file.bytes)  # the results will need about as much space as the input
    custom_ids = set[str]()
    for number, line in _numbered_lines(files, file):
        where = f"input_file_id: line {number}"
        if line.url != endpoint:
            raise LocalError(f"has the url {line.url[:64]}", field=where, fix=f"use {endpoint} in every line")
        if line.custom_id in custom_ids:
            raise LocalError(
                f"repeats the custom_id {line.custom_id[:64]!r}",
                field=where,
                fix="give each request a unique custom_id",
            )
        custom_ids.add(line.custom_id)
    if not 1 <= len(custom_ids) <= BATCH_LINES_MAX:
        raise LocalError(f"has {len(custom_ids)} requests", field="input_file_id", fix=f"from 1 to {BATCH_LINES_MAX}")
    now = int(time.time())
    return Batch(
        id=f"batch_{secrets.token_hex(12)}",
        endpoint=endpoint,
        input_file_id=file.id,
        created_at=now,
        in_progress_at=now,
        expires_at=now + BATCH_WINDOW_S,
        request_counts=Counts(total=len(custom_ids)),
        metadata=metadata,
    )


def lines_of(files: Files, file: File) -> Iterator[Line]:
    """Iterate over the requests in an input file. Raises a LocalError that names an invalid line."""
    return (line for _, line in _numbered_lines(files, file))


def _numbered_lines(files: Files, file: File) -> Iterator[tuple[int, Line]]:
    for number, text in files.lines(file):
        where = f"input_file_id: line {number}"
        if len(text) > PROMPT_BODY_MAX_BYTES:
            raise LocalError(f"has {len(text)} bytes", field=where, fix=f"at most {PROMPT_BODY_MAX_BYTES}")
        try:
            line = msgspec.json.decode(replace_lone_surrogates(text), type=Line)
            streamed = msgspec.json.decode(line.body, type=_Body).stream
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
            fix = '{"custom_id": "1", "method": "POST", "url": "/v1/chat/completions", "body": {…}}'
            raise LocalError(shortened(f"is not a valid request: {error}", 200), field=where, fix=fix) from None
        if streamed:
            raise LocalError("asks for streaming, which batches do not support", field=where, fix="leave stream out")
        yield number, line
