"""Writes `up.toml`, the choices with which a plain `cyxnode up` restarts a node. `client.config` reads it."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from ...client.config import SAVED_FILE, load_config
from ...client.network.invite import toml_lines
from ...client.requester.locations import stored_location
from ...common.files import write_atomically
from ...common.options import key_of, unparsed_values
from ...protocol.errors import LocalError

_HEADER = "# Written by `cyxnode up`. [chosen] overrides config.toml; config.toml overrides [proposed].\n"
NOT_SAVED = {
    "home",
    "name",
    "invite",
    "json",
    "until_stdin_closes",
    "yes",
    "service",
    "linger",
    "reset",
    "skip_checks",
    "keep_stake",
}
"""Options that select the node, or that apply to one start only."""


@dataclass(slots=True)
class SavedChoices:
    """The contents of `up.toml`.

    `chosen` holds the options that the user gave, and `proposed` those that `up` picked. Both use the keys of
    `config.toml`.
    """

    path: Path
    chosen: dict[str, Any]
    proposed: dict[str, Any]

    @classmethod
    def load(cls, identity: Path) -> SavedChoices:
        """Load an identity's saved choices, which are empty if there is no file."""
        saved = load_config(identity.parent).with_saved(identity).saved
        return cls(identity / SAVED_FILE, dict(saved.get("chosen", {})), dict(saved.get("proposed", {})))

    def save(self) -> None:
        """Write the file with mode 0600, because an RPC URL may contain an API key."""
        text = f"{_HEADER}\n[chosen]\n{toml_lines(self.chosen)}\n[proposed]\n{toml_lines(self.proposed)}"
        try:
            write_atomically(self.path, text.encode(), mode=0o600)
        except (OSError, UnicodeError) as error:
            raise LocalError(f"cannot write {self.path}: {error}", field="home", fix="choose another --home") from None

    @contextmanager
    def save_with_rollback(self) -> Iterator[None]:
        """Save the choices, and restore the previous file if the body raises LocalError."""
        previous_content = self.path.read_bytes() if self.path.exists() else None
        self.save()
        try:
            yield
        except LocalError:
            if previous_content is None:
                self.path.unlink(missing_ok=True)
            else:
                write_atomically(self.path, previous_content, mode=0o600)
            raise


def options_given(ctx: click.Context, sources: Collection[ParameterSource], identity: Path) -> dict[str, Any]:
    """Return the running command's options that come from one of `sources`, in their saved form."""
    values = unparsed_values(ctx)
    return {
        key: _as_saved(values[option.name], identity)
        for option in ctx.command.params
        if option.name in values and ctx.get_parameter_source(option.name) in sources
        if (key := key_of(option.opts[0])) not in NOT_SAVED
    }


def _as_saved(value: Any, identity: Path) -> Any:
    """Convert an option's value to its saved form.

    A path inside the home becomes relative to `up.toml`, so that the home can be moved. Any other path becomes
    absolute.
    """
    if isinstance(value, tuple | list):
        return [_as_saved(item, identity) for item in value]
    if isinstance(value, Path):
        return stored_location(value, identity)
    return value if isinstance(value, int) else str(value)
