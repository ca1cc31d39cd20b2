"""The endpoints of OpenAI's files API, under `/v1/files`."""

from __future__ import annotations

from contextlib import aclosing
from functools import partial
from typing import Any

import trio
from msgspec import UNSET, UnsetType
from starlette.datastructures import UploadFile
from starlette.formparsers import MultiPartException, MultiPartParser
from starlette.requests import Request
from starlette.responses import FileResponse, Response

from ...protocol.causes import shortened
from ...protocol.errors import LocalError
from ..limits import FILE_MAX_BYTES, UPLOAD_TIMEOUT_S
from ..refusals import Refused
from ..routes.body import limited_stream, too_large
from ..routes.declaration import BINARY, BodySchema, route
from ..routes.responses import DeletedObject
from .files import UPLOAD_PURPOSES, File, Files
from .pages import Page, PageQuery, PageSize, paginate

_FIELDS_MAX = 8
_FORM_MAX_BYTES = 64 * 1024  # for the form's headers and its other fields


class FileQuery(PageQuery, kw_only=True):
    limit: PageSize = 1_000
    purpose: str | UnsetType = UNSET


def _upload_schema() -> dict[str, Any]:
    fields = {"file": {"type": "string", "format": "binary"}, "purpose": {"enum": list(UPLOAD_PURPOSES)}}
    return {"type": "object", "properties": fields, "required": list(fields)}


@route("POST", "/v1/files", BodySchema("UploadForm", _upload_schema, "multipart/form-data"))
async def upload(files: Files, request: Request) -> File:
    """Upload a file, as a multipart form with `file` and `purpose`.

    The file never expires. Its name tells its format, but JSON lines for a fine-tuning may have any name.
    """
    size_error = too_large(FILE_MAX_BYTES, field="file", fix="split it into smaller files")
    stream = limited_stream(request, FILE_MAX_BYTES + _FORM_MAX_BYTES, size_error)
    try:
        with trio.fail_after(UPLOAD_TIMEOUT_S):
            async with aclosing(stream) as parts:
                form = await MultiPartParser(request.headers, parts, max_files=1, max_fields=_FIELDS_MAX).parse()
    except (MultiPartException, KeyError) as error:
        raise LocalError(
            shortened(f"is not a multipart form: {error}", 200), field="body", fix="send file and purpose as a form"
        ) from None
    except trio.TooSlowError:
        raise Refused(
            408, f"was not received within {UPLOAD_TIMEOUT_S:.0f} s", field="file", fix="send a smaller file"
        ) from None
    try:
        file = form.get("file")
        purpose = form.get("purpose")
        if not isinstance(file, UploadFile):
            raise LocalError("is missing", field="file", fix="add it to the form")
        if (file.size or 0) > FILE_MAX_BYTES:
            raise size_error
        if purpose not in UPLOAD_PURPOSES:
            raise LocalError("is not supported", field="purpose", fix=" or ".join(UPLOAD_PURPOSES))
        add = partial(files.add, file.filename or "", purpose, file.file)  # type: ignore[arg-type]
        return await trio.to_thread.run_sync(add)
    finally:
        await form.close()


@route("GET", "/v1/files")
async def list_files(files: Files, query: FileQuery) -> Page[File]:
    """List files, optionally filtered by purpose."""
    return paginate([file for file in files.records.all() if query.purpose in (UNSET, file.purpose)], query)


@route("GET", "/v1/files/{name}")
async def show_file(files: Files, request: Request) -> File:
    """Get the metadata of a file."""
    return files.records.get(request.path_params["name"])


@route("GET", "/v1/files/{name}/content", media=(BINARY,))
async def read_file(files: Files, request: Request) -> Response:
    """Download the content of a file."""
    return FileResponse(
        files.path(files.records.get(request.path_params["name"])), media_type="application/octet-stream"
    )


@route("DELETE", "/v1/files/{name}")
async def remove_file(files: Files, request: Request) -> DeletedObject:
    """Delete a file."""
    file_id = request.path_params["name"]
    files.records.get_for_removal(file_id)
    files.remove(file_id)
    return DeletedObject(id=file_id, object="file")
