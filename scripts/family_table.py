"""Writes the manual's table of language model families."""

from __future__ import annotations

from cyxnode.executor.families import FAMILIES


def family_table() -> str:
    """Return one Markdown row for each combination of features, with the families that have it."""
    names_by_features: dict[str, list[str]] = {}
    for family in FAMILIES:
        model_types = ", ".join(f"`{name}`" for name in (family.model_type, family.multimodal_type) if name)
        features = ["yes" if feature else "no" for feature in (family.gguf, family.packs, family.repeats_layers)]
        layers = "linear layers, experts" if family.router else "linear layers"
        features.append(layers if family.supports_nf4 else "nothing")
        names_by_features.setdefault(" | ".join(features), []).append(f"{family.title} ({model_types})")
    header = "| Families, with their `model_type` | Chat and GGUF | Packing | Fast capture | NF4 covers |"
    rows = [f"| {', '.join(names)} | {cells} |" for cells, names in sorted(names_by_features.items(), reverse=True)]
    return "\n".join([header, "|---|---|---|---|---|", *rows])
