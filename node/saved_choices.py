"""Writes `up.toml`, the choices with which a plain `cyxnode up` restarts a node. `client.config` reads it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import tomli_w

from ..client.config import SAVED_FILE, load_config
from ..common.files import write_atomically
from ..protocol.errors import LocalError

_HEADER = "# Written by `cyxnode up`. [chosen] overrides config.toml; config.toml overrides [proposed].\n"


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
        text = f"{_HEADER}\n" + tomli_w.dumps({"chosen": self.chosen, "proposed": self.proposed})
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
