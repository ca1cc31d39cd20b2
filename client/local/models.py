"""Registers a model in the registry that all nodes of a home share. They sell it within seconds."""

from __future__ import annotations

import sys
from pathlib import Path

import trio

from ...executor.models.record import read_registry
from ...protocol.causes import cause_of_exit
from ...protocol.errors import LocalError

FOLDER = "models"


def registry_folders(home: Path, name: str | None) -> list[Path]:
    """An identity's own models come first, then those of every node of this home."""
    shared = home / FOLDER
    return [shared] if name is None else [home / name / FOLDER, shared]


def is_model_registered(home: Path, model: str) -> bool:
    """Whether every node of this home may sell a model of that name."""
    return any(one.record.manifest.name == model for one in read_registry(registry_folders(home, None))[0])


async def register_model(home: Path, name: str, place: str | Path, context: int = 0) -> None:
    """`place` is a GGUF file, a folder of `transformers` or PEFT, or the URL of a model server. It is tried first,
    in a process of its own, since that loads torch. `context`: how many tokens it may have, 0 for as many as usual."""
    command = [sys.executable, "-m", "cyxnode.cli.main", "models", "add", name, "--from", str(place)]
    command += ["--home", str(home), *(["--context", str(context)] if context else [])]
    done = await trio.run_process(command, capture_stdout=True, capture_stderr=True, check=False)
    if done.returncode:
        reason = cause_of_exit(done.returncode, done.stderr)
        raise LocalError(f"{place} cannot be served: {reason}", field="from", fix="give another")


def name_of(place: str) -> str:
    """What the market calls a model, after its file, folder or repository."""
    last = Path(place).absolute().name.removesuffix(".gguf")
    plain = "".join(one if one.isascii() and (one.isalnum() or one in "._-") else "-" for one in last)
    return plain.strip("._-").lower() or "local"
