"""Writes the reference of the training settings from their declarations in `prepare/spec`."""

from __future__ import annotations

import re

from cyxnode.common.options import Heading
from cyxnode.prepare.spec import SPECS
from cyxnode.prepare.spec.schema import default_text
from cyxnode.prepare.spec.setting import Setting

# A setting's meaning implies these kinds of values, and the served schemas have their ranges.
_PLAIN_VALUES = re.compile(
    r"an? (whole )?number(?!.*(epoch|height))|two numbers|true or false"
    r"|a (text|folder|fraction|column|model graph|Jinja|tokenizer)"
    r"|a list of (column|words)|an amount|a duration|the (path|folder|name)|COLUMN=|one or a list of names"
)


def settings_reference() -> str:
    """Return one Markdown table for each group of settings."""
    by_name: dict[str, dict[str, Setting]] = {}
    for kind, spec in SPECS.items():
        for name, setting in spec.settings().items():
            by_name.setdefault(name, {})[kind] = setting
    parts = []
    for group in Heading:
        rows = [_row(name, kinds) for name, kinds in by_name.items() if next(iter(kinds.values())).group is group]
        if rows:
            header = "| Setting | Meaning | Default | Aliases |\n|---|---|---|---|"
            parts += [f"### {group.value}", "\n".join([header, *rows])]
    return "\n\n".join(parts)


def _row(name: str, kinds: dict[str, Setting]) -> str:
    title = f"`{name}`" + ("" if len(kinds) == len(SPECS) else f" ({', '.join(kinds)})")
    cells = {kind: _cells(setting) for kind, setting in kinds.items()}
    columns = (dict(zip(cells, texts, strict=True)) for texts in zip(*cells.values(), strict=True))
    return f"| {title} | {' | '.join(map(_merged, columns))} |"


def _cells(setting: Setting) -> tuple[str, ...]:
    default = "required" if setting.is_required else default_text(setting)
    values = setting.type.description
    meaning = setting.help if _PLAIN_VALUES.match(values) else f"{setting.help} Takes {values}."
    return meaning, default, ", ".join(f"`{alias}`" for alias in setting.aliases)


def _merged(texts: dict[str, str]) -> str:
    """Return the text that all kinds of jobs share, or else each text with the kinds that have it."""
    kinds_of = {text: [kind for kind in texts if texts[kind] == text] for text in texts.values()}
    if len(kinds_of) == 1:
        return next(iter(kinds_of))
    return "<br>".join(f"*{', '.join(kinds)}:* {text}" for text, kinds in kinds_of.items() if text)
