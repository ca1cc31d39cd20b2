"""The models and the example data that the Fine-tune screen offers to a new user."""

from __future__ import annotations

from io import BytesIO
from pathlib import Path

from msgspec import Struct

from ...files.files import File, Files


class SuggestedModel(Struct, frozen=True):
    id: str
    title: str
    note: str


SUGGESTED_MODELS = (
    SuggestedModel("HuggingFaceTB/SmolLM2-135M-Instruct", "SmolLM2 135M", "Runs on a CPU"),
    SuggestedModel("HuggingFaceTB/SmolLM2-360M-Instruct", "SmolLM2 360M", "Small GPU"),
    SuggestedModel("meta-llama/Llama-3.2-1B-Instruct", "Llama 3.2 1B", "8 GB GPU, gated"),
    SuggestedModel("Qwen/Qwen3-4B", "Qwen3 4B", "12 GB GPU"),
)
_EXAMPLE = Path(__file__).resolve().parents[3] / "examples" / "chats.jsonl"


def example_file(files: Files) -> File:
    """Return the example conversations as one of a key's files, and add them if necessary. Raises LocalError."""
    content = _EXAMPLE.read_bytes()
    for file in files.records.all():
        if (file.filename, file.bytes) == (_EXAMPLE.name, len(content)) and files.path(file).read_bytes() == content:
            return file
    return files.add(_EXAMPLE.name, "fine-tune", BytesIO(content))
