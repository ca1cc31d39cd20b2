"""Writes the table of a JSON model graph's operations from the model editor's catalogue."""

from __future__ import annotations

import json

from cyxnode.prepare.graphs.catalogue import GraphArgument, describe_operations


def operation_table() -> str:
    """Return the Markdown table of all operations, with their arguments and defaults."""
    names_by_arguments: dict[str, list[str]] = {}
    for operation in describe_operations():
        arguments = ", ".join(map(_argument, operation["arguments"])) or "None"
        names_by_arguments.setdefault(arguments, []).append(f"`{operation['name']}`")
    rows = [f"| {', '.join(names)} | {arguments} |" for arguments, names in names_by_arguments.items()]
    return "\n".join(["| Operation | Arguments |", "|---|---|", *rows])


def _argument(argument: GraphArgument) -> str:
    default = "" if argument["default"] is None else f"={json.dumps(argument['default'])}"
    return f"`{argument['name']}{default}`"
