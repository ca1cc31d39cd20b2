"""Writes the manual's table of language model families."""

from __future__ import annotations

from cyxnode.executor.families import FAMILIES


def family_table() -> str:
    """Return one Markdown row for each family."""
    lines = [
        "| Family | `model_type` | Chat and GGUF | Packing | Fast capture | NF4 covers |",
        "|---|---|---|---|---|---|",
    ]
    for family in FAMILIES:
        model_types = ", ".join(f"`{name}`" for name in (family.model_type, family.multimodal_type) if name)
        features = ("yes" if feature else "no" for feature in (family.gguf, family.packs, family.repeats_layers))
        layers = "linear layers, experts" if family.router else "linear layers"
        layers = layers if family.supports_nf4 else "nothing"
        lines.append(f"| {family.title} | {model_types} | {' | '.join(features)} | {layers} |")
    return "\n".join(lines)
