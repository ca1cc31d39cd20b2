"""Stores the files of a fine-tuning's adapter in its packed job, and completes them with the trained weights."""

from __future__ import annotations

import io
import zipfile
import zlib
from pathlib import Path

import msgspec

from ...common.files import read_or_map
from ...prepare.finetuning.adapter_files import is_adapter_file, write_files
from ...protocol.errors import LocalError, RemoteError, file_errors
from ...protocol.order import TrainOrder
from ...scheduler.buyer.request import JobRequest
from .adapter import CONFIG, AdapterPlan, config_files, prepare_adapter_folder, write_adapter_weights

_FILES_MAX = 64
_FILES_MAX_BYTES = 256 * 1024**2


def adapter_archive(plan: str) -> bytes:
    """Return a ZIP file with all of a planned adapter except for its weights. Raises OSError."""
    content = io.BytesIO()
    with zipfile.ZipFile(content, "w") as archive:
        for name, data in config_files(msgspec.json.decode(plan, type=AdapterPlan).config).items():
            archive.writestr(zipfile.ZipInfo(name), data, zipfile.ZIP_DEFLATED)
    return content.getvalue()


def write_packed_adapter(request: JobRequest, archive: memoryview, weights_path: Path, output: Path) -> Path:
    """Write the adapter of a packed job from the weights that it has produced. Raises LocalError."""
    files = _unzip(archive)
    weights = _read_result(request, weights_path)
    folder = prepare_adapter_folder(output)
    with file_errors(folder, field="output", fix="choose another folder"):
        write_files(files, folder)
        write_adapter_weights(weights, folder)
    return folder


def _unzip(content: memoryview) -> dict[str, bytes]:
    fix = "make it again with `cyxnode finetune --pack FILE`"
    if not content:
        raise LocalError("holds no adapter", field="file", fix=fix)
    try:
        with zipfile.ZipFile(io.BytesIO(content)) as archive:
            entries = archive.infolist()
            if len(entries) > _FILES_MAX or sum(entry.file_size for entry in entries) > _FILES_MAX_BYTES:
                raise ValueError("it is too large")
            is_deflated = all(entry.compress_type == zipfile.ZIP_DEFLATED for entry in entries)
            if not is_deflated or CONFIG not in archive.namelist() or not all(map(is_adapter_file, archive.namelist())):
                raise ValueError("it has other files than an adapter")
            return {entry.filename: archive.open(entry).read(entry.file_size) for entry in entries}
    except (ValueError, RuntimeError, EOFError, zipfile.BadZipFile, zlib.error) as error:
        raise LocalError(f"its adapter is damaged: {error}", field="file", fix=fix) from None


def _read_result(request: JobRequest, path: Path) -> bytes | memoryview:
    """Read a weights file, and check that it has the LoRA tensors that the job trains."""
    from ...executor.data.tensors import read_saved_tensors
    from ...executor.program.document import decode_document

    assert isinstance(request.order, TrainOrder)
    fix = "give the weights file that this job produced"
    try:
        weights = read_or_map(path)
        shapes = {name: tensor.shape for name, tensor in read_saved_tensors(weights)[0].items() if ".lora_" in name}
        document = decode_document(bytes(request.blobs[request.order.program]))
    except (OSError, ValueError, RemoteError) as error:
        raise LocalError(f"{path} cannot be read: {error}", field="weights", fix=fix) from None
    trained_names = set(document.names("trained"))
    expected = {tensor.name: tuple(tensor.shape) for tensor in document.tensors if tensor.name in trained_names}
    if differences := shapes.items() ^ expected.items():
        raise LocalError(f"{path} and the job differ in {min(differences)[0][:120]}", field="weights", fix=fix)
    return weights
