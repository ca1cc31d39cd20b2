"""Registers a model in the registry that all nodes of a home share. They sell it within seconds."""

from __future__ import annotations

import sys
from pathlib import Path

import trio

from ....client.profile import MODELS_FOLDER
from ....protocol.causes import cause_of_exit
from ....protocol.errors import LocalError
from .record import read_registry


def registry_folders(home: Path, name: str | None) -> list[Path]:
    """Return the model registries in order of precedence: the identity's own, then the home's shared one."""
    shared = home / MODELS_FOLDER
    return [shared] if name is None else [home / name / MODELS_FOLDER, shared]


def is_model_registered(home: Path, model: str) -> bool:
    """Return whether the home's shared registry has a model of this name."""
    return any(entry.record.manifest.name == model for entry in read_registry(registry_folders(home, None))[0])


async def register_model(home: Path, name: str, source: str | Path, context: int = 0) -> None:
    """Test a model and add it to the home's shared registry.

    `source` is a GGUF file, a transformers or PEFT folder, or the URL of a model server. `context` is the context
    length in tokens, or 0 for the default. The work runs in a subprocess, because it imports torch.
    """
    command = [sys.executable, "-P", "-m", "cyxnode.cli.main", "models", "add", name, "--from", str(source)]
    command += ["--home", str(home), *(["--context", str(context)] if context else [])]
    process = await trio.run_process(command, capture_stdout=True, capture_stderr=True, check=False)
    if process.returncode:
        reason = cause_of_exit(process.returncode, process.stderr)
        raise LocalError(f"{source} cannot be served: {reason}", field="from", fix="give another model")


def name_of(source: str) -> str:
    """Derive a model's public name from its file, folder or repository."""
    stem = Path(source).absolute().name.removesuffix(".gguf")
    safe_name = "".join(char if char.isascii() and (char.isalnum() or char in "._-") else "-" for char in stem)
    return safe_name.strip("._-").lower() or "local"
