"""Reads and validates prompts and sampling options, and builds an inference task from them.

Input is decoded as UTF-8, and no more is read than a task can hold.
"""

from __future__ import annotations

import os
import re
import select
import stat
import sys
from decimal import Decimal, DecimalException
from pathlib import Path
from typing import BinaryIO

import click
import msgspec

from ....protocol.errors import LocalError, file_errors
from ....protocol.inference import InferTask
from ....protocol.language_model import check_task
from ....protocol.limits.compute import MODEL_NAME_MAX_CHARS, PROMPT_MAX_BYTES, PROMPTS_MAX, TEMPERATURE_MICRO_MAX
from ....protocol.limits.shared import MICRO

LINES_MAX_BYTES = 2 * PROMPT_MAX_BYTES  # far more than one job holds
_PIPE_WAIT_S = 0.5
"""How long to wait for piped input. A pipe that a parent process merely left open never delivers any."""
_MODEL = re.compile(r"[A-Za-z0-9][A-Za-z0-9._:/-]*")
_TEMPERATURE_FIX = f"write a number from 0 (greedy) to {TEMPERATURE_MICRO_MAX // MICRO} with at most six decimals"


def read_prompts(prompts: tuple[str, ...], batch: Path | None) -> tuple[str, ...]:
    """Return `prompts`, or the lines of the file `batch`, or else standard input as one prompt. '-' also means standard
    input.

    Raises LocalError if there are too many prompts, or one is empty, too long or not UTF-8.
    """
    if prompts and batch is not None:
        raise LocalError("is given twice", field="prompt", fix="give --prompt or --batch")
    if batch is not None:
        return _parse_batch(_read_batch_file(batch))
    if len(prompts) > PROMPTS_MAX:
        raise LocalError(f"is given {len(prompts)} times", field="prompt", fix=f"at most {PROMPTS_MAX}")
    if prompts.count("-") > 1:
        raise LocalError("names standard input twice", field="prompt", fix="give '-' once, or use --batch -")
    if prompts and "-" not in prompts and _has_piped_text():
        fix = "pipe the text alone and give the instruction as --system, or add </dev/null to ignore the input"
        raise LocalError("is given, and text is piped in too", field="prompt", fix=fix)
    texts = tuple(_read_stdin() if prompt == "-" else prompt for prompt in prompts or ("-",))
    for text in texts:
        _check_text(text, "prompt")
    return texts


def is_model_name(text: str) -> bool:
    return bool(_MODEL.fullmatch(text)) and len(text) <= MODEL_NAME_MAX_CHARS


def parse_model(text: str) -> str:
    """Validate and return a model's name, or a prefix of its id."""
    if not is_model_name(text):
        fix = f"letters, digits and . _ : / - ({MODEL_NAME_MAX_CHARS} at most), as `cyxnode market models` lists them"
        raise LocalError(f"{text[:MODEL_NAME_MAX_CHARS]!r} is not a valid model name", field="model", fix=fix)
    return text


def parse_temperature(text: str) -> int:
    """Convert a temperature to millionths without rounding, so that '0.7' gives 700000."""
    try:
        scaled = Decimal(text) * MICRO
        micro = int(scaled)
    except (DecimalException, ValueError, OverflowError):
        raise LocalError(f"{text[:40]!r} is not a number", field="temperature", fix=_TEMPERATURE_FIX) from None
    if scaled != micro or not 0 <= micro <= TEMPERATURE_MICRO_MAX:
        raise LocalError(f"{text[:40]} is not allowed", field="temperature", fix=_TEMPERATURE_FIX)
    return micro


def make_task(
    prompts: tuple[str, ...], *, system: str, temperature: str, stop: tuple[str, ...] = (), **sampling: int
) -> InferTask:
    """Build and validate an inference task. `sampling` holds top_k, num_predict and seed."""
    if system:
        _check_text(system, "system")
    fields = {"prompts": prompts, "system": system, **sampling}
    if stop:
        fields["stop"] = stop
    fields["temperature_micro"] = parse_temperature(temperature)
    try:
        task = msgspec.convert(fields, InferTask)
    except msgspec.ValidationError as error:
        raise LocalError(str(error), field="task", fix="see `cyxnode submit infer --help`") from None
    check_task(task)
    return task


def _check_text(text: str, field: str) -> None:
    try:
        size = len(text.encode())
    except UnicodeEncodeError:  # Python decodes invalid UTF-8 on the command line to lone surrogates.
        raise LocalError("is not UTF-8", field=field, fix="write it in UTF-8") from None
    if size > PROMPT_MAX_BYTES:
        raise LocalError(f"has {size} bytes", field=field, fix=f"at most {PROMPT_MAX_BYTES}")
    if not text:
        raise LocalError("is empty", field=field, fix="give some text")


def _parse_batch(data: bytes) -> tuple[str, ...]:
    lines = _decode(data, "batch").rstrip("\r\n").split("\n")
    if lines == [""]:
        raise LocalError("has no prompts", field="batch", fix="write one prompt per line")
    if len(lines) > PROMPTS_MAX:
        raise LocalError(f"has {len(lines)} prompts", field="batch", fix=f"at most {PROMPTS_MAX}; split the file")
    prompts = tuple(line.removesuffix("\r") for line in lines)
    for number, line in enumerate(prompts, 1):
        _check_text(line, f"batch line {number}")
    return prompts


def _read_batch_file(path: Path) -> bytes:
    if str(path) == "-":
        return _read_limited(sys.stdin.buffer, LINES_MAX_BYTES, "batch")
    with file_errors(path, field="batch", fix="give the path of a text file"), path.open("rb") as file:
        return _read_limited(file, LINES_MAX_BYTES, "batch")


def _has_piped_text() -> bool:
    """Return whether standard input is a pipe or a file with data, without consuming any."""
    try:
        descriptor = sys.stdin.fileno()
        status = os.fstat(descriptor)
        if stat.S_ISREG(status.st_mode):
            # A nonzero offset means that a shell loop is reading the file.
            return status.st_size > 0 and not os.lseek(descriptor, 0, os.SEEK_CUR)
        return stat.S_ISFIFO(status.st_mode) and _pipe_has_bytes(descriptor)
    except (AttributeError, ImportError, OSError, ValueError):  # Standard input is missing or cannot be inspected.
        return False


def _pipe_has_bytes(descriptor: int) -> bool:
    if sys.platform == "win32":
        import _winapi
        import msvcrt

        return bool(_winapi.PeekNamedPipe(msvcrt.get_osfhandle(descriptor))[0])
    import fcntl
    import termios

    select.select([descriptor], [], [], _PIPE_WAIT_S)
    return any(fcntl.ioctl(descriptor, termios.FIONREAD, bytes(4)))


def _read_stdin() -> str:
    if sys.stdin.isatty():
        click.echo("enter the prompt, then press Ctrl-D", err=True)
    return _decode(_read_limited(sys.stdin.buffer, PROMPT_MAX_BYTES + 2, "prompt"), "prompt").rstrip("\r\n")


def _read_limited(file: BinaryIO, max_bytes: int, field: str) -> bytes:
    data = file.read(max_bytes + 1)
    if len(data) > max_bytes:
        raise LocalError(
            f"has more than {max_bytes} bytes", field=field, fix=f"at most {PROMPT_MAX_BYTES} bytes per prompt"
        )
    return data


def _decode(data: bytes, field: str) -> str:
    try:
        return data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        raise LocalError(f"is not UTF-8: byte {error.start}", field=field, fix="save it as UTF-8") from None
