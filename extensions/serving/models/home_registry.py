"""Registers a model in the registry that all nodes of a home share. They sell it within seconds."""

from __future__ import annotations

import json
import sys
from contextlib import suppress
from pathlib import Path

import trio

from ....client.profile import MODELS_FOLDER, load_key
from ....protocol.causes import cause_of_exit
from ....protocol.errors import LocalError
from ....protocol.units import NodeId
from .record import RegisteredModel, read_registry

PRIVATE_PREFIX = "cyxnode--home/"
"""With a model's id, it names a private model in a HostRequest. No name on the hub has two dashes in a row."""


def registry_folders(home: Path, name: str | None) -> list[Path]:
    """Return the model registries in order of precedence: the identity's own, then the home's shared one."""
    shared = home / MODELS_FOLDER
    return [shared] if name is None else [home / name / MODELS_FOLDER, shared]


def registered_model(home: Path, name: str) -> RegisteredModel | None:
    """Return the model of this name or whole id in the home's shared registry, or None."""
    models, _ = read_registry(registry_folders(home, None))
    return next((model for model in models if name in (model.record.manifest.name, model.id.hex())), None)


def home_identities(home: Path) -> frozenset[NodeId]:
    """Return the ids of the nodes and buyers whose keys lie in a home."""
    identities = set[NodeId]()
    for path in home.glob("*/key.json"):
        with suppress(LocalError):  # An identity with an unreadable key cannot run.
            identities.add(NodeId(load_key(path).node_id))
    return frozenset(identities)


async def register_model(home: Path, name: str, source: str | Path, context: int = 0, *, private: bool = False) -> str:
    """Test a model and add it to the home's shared registry. Returns its id in hex.

    `source` is a GGUF file, a transformers or PEFT folder, or the URL of a model server. `context` is the context
    length in tokens, or 0 for the default. The work runs in a subprocess, because it imports torch.
    """
    command = [sys.executable, "-P", "-m", "cyxnode.cli.main", "models", "add", name, "--from", str(source)]
    command += ["--json", "--home", str(home), *(["--context", str(context)] if context else [])]
    if private:
        command.append("--private")
    process = await trio.run_process(command, capture_stdout=True, capture_stderr=True, check=False)
    if process.returncode:
        reason = cause_of_exit(process.returncode, process.stderr)
        raise LocalError(f"{source} cannot be served: {reason}", field="from", fix="give another model")
    return str(json.loads(process.stdout.splitlines()[-1])["model"])


def name_of(source: str) -> str:
    """Derive a model's public name from its file, folder or repository."""
    stem = Path(source).absolute().name.removesuffix(".gguf")
    safe_name = "".join(char if char.isascii() and (char.isalnum() or char in "._-") else "-" for char in stem)
    return safe_name.strip("._-").lower() or "local"
