"""Writes the reference of the gateway's public routes from their declarations."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec

from cyxnode.gateway.description import SECTIONS
from cyxnode.gateway.dialects.ignored import InferenceBody
from cyxnode.gateway.routes.body import Body
from cyxnode.gateway.routes.declaration import Declaration, OwnerOnly


def route_reference() -> str:
    """Return one Markdown list of routes for each section of the API. Only `/openapi.json` lists the studio's."""
    parts = []
    for heading, declarations in SECTIONS.items():
        if heading == "Studio":
            continue
        entries = [_entry(declaration) for declaration in declarations if not declaration.private]
        parts += [f"## {heading}", "\n".join(entries)]
    return "\n\n".join(parts)


def _entry(declaration: Declaration) -> str:
    title = f"`{declaration.method} {declaration.documented_path}`"
    if isinstance(declaration.access, OwnerOnly):
        title += " (owner)"
    elif declaration.access == "public":
        title += " (no key)"
    notes: list[str] = []
    for body in declaration.bodies:
        if isinstance(body, InferenceBody):
            notes += _field_lists(body, "fields")
            for options in body.parts:
                notes += _field_lists(options, "options")
    return "\n  - ".join([f"- {title}", *notes])


def _field_lists(body: Body[Any], noun: str) -> Iterator[str]:
    supported = [field.encode_name for field in msgspec.structs.fields(body.kind)]
    for treatment, names in (("Supported", supported), ("Refused", body.neutral)):
        if names:
            yield f"{treatment} {noun}: " + ", ".join(f"`{name}`" for name in sorted(names))
