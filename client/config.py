"""The settings files of a home: the user writes `config.toml`, joining `network.toml`, and `cyxnode up` `up.toml`.

`config.toml` has one table per command. The keys in SHARED_KEYS may also stand above the tables, where they apply to
every command that has such an option and to the Python API. `network.toml` holds those keys and NETWORK_KEYS, and
`config.toml` overrides it. `up.toml` lies in a node's folder: its [chosen] table holds the options that `up` was given,
which override `config.toml`, and [proposed] holds what `up` picked itself, which everything overrides.
"""

from __future__ import annotations

import tomllib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from ..common.commands import cyxnode_command
from ..common.files import default_home
from ..protocol.errors import LocalError
from .former_keys import current_entry

CONFIG_FILE = "config.toml"
NETWORK_FILE = "network.toml"
SAVED_FILE = "up.toml"
SHARED_KEYS = ("bootstrap", "seeds", "seeds_key", "rpc", "program", "commitment", "priority_fee_max", "rpc_rate_limit")
NETWORK_KEYS = ("faucet", "min_jurors")
"""What `network.toml` may hold besides SHARED_KEYS."""
UP = ("up",)
DOWN = ("down",)
INHERITED_TABLES: Mapping[tuple[str, ...], tuple[tuple[str, ...], ...]] = {UP: (("run",),), DOWN: (UP, ("run",))}
"""Commands that also read the tables of others; their own table wins."""

Table = Mapping[str, Any]
DroppedKey = tuple[tuple[str, ...], str]  # its table, and its name


@dataclass(frozen=True, slots=True)
class ConfigLayer:
    """One table of one file. `table` is empty for the keys above all tables."""

    file: Path
    table: tuple[str, ...]
    values: Table

    def __str__(self) -> str:
        return f"[{'.'.join(self.table)}] of {self.file}" if self.table else str(self.file)


@dataclass(frozen=True, slots=True)
class HomeConfig:
    """The parsed settings files of a home. Keys have their current names, with underscores for dashes."""

    home: Path
    tables: Table
    shared: Table
    network: Table
    saved_file: Path | None = None
    saved: Table = field(default_factory=dict)
    dropped: tuple[DroppedKey, ...] = ()

    def with_saved(self, identity: Path) -> HomeConfig:
        """Return a copy that includes the options that `cyxnode up` has saved in an identity's folder."""
        path = identity / SAVED_FILE
        saved = _read(path)
        if saved.keys() - {"chosen", "proposed"} or not all(isinstance(table, dict) for table in saved.values()):
            fix = f"move the settings into one of them, or run `{cyxnode_command('up')} --reset`"
            raise LocalError(f"{path} may hold only the tables [chosen] and [proposed]", field="config", fix=fix)
        saved = {name: _with_current_keys(path, UP, table, []) for name, table in saved.items()}
        return replace(self, saved_file=path, saved=saved)

    def table(self, command: Sequence[str]) -> Table:
        """Return the table of a command such as ("submit", "train"), or an empty table."""
        table = self.tables
        for word in command:
            table = table.get(word.replace("-", "_"), {})
            if not isinstance(table, Mapping):
                fix = f"write [{'.'.join(command)}]"
                raise LocalError(f"{self.home / CONFIG_FILE}: {word} is not a table", field="config", fix=fix)
        return table

    def layers(self, command: Sequence[str]) -> Iterator[ConfigLayer]:
        """Yield the sources of a command's settings, highest precedence first."""
        file = self.home / CONFIG_FILE
        command_path = tuple(command)
        yield from self._saved_layers("chosen")
        for table in filter(None, (command_path, *INHERITED_TABLES.get(command_path, ()))):
            yield ConfigLayer(file, table, self.table(table))
        yield ConfigLayer(file, (), self.shared)
        if command_path[:1] in (("submit",), ("finetune",)):  # a job's own `min_jurors` only raises the network's
            yield ConfigLayer(
                self.home / NETWORK_FILE, (), {k: v for k, v in self.network.items() if k != "min_jurors"}
            )
        elif command_path[:1] != ("network",):  # these commands describe a network of their own
            yield ConfigLayer(self.home / NETWORK_FILE, (), self.network)
        yield from self._saved_layers("proposed")

    def _saved_layers(self, table: str) -> Iterator[ConfigLayer]:
        if self.saved_file is not None:
            yield ConfigLayer(self.saved_file, (table,), self.saved.get(table, {}))

    def get(self, command: Sequence[str], key: str) -> Any:
        """Return a command's configured value for `key`, or None."""
        return next((layer.values[key] for layer in self.layers(command) if key in layer.values), None)


def load_config(home: Path) -> HomeConfig:
    """Read the settings files of a home; missing ones are empty. Raises LocalError for one that is malformed."""
    path = home / CONFIG_FILE
    network_path = home / NETWORK_FILE
    dropped: list[DroppedKey] = []
    top = _with_current_keys(path, (), _read(path), dropped)
    # `bootstrap` is both a shared key and a command: a table of that name belongs to the command.
    shared = {key: value for key, value in top.items() if key in SHARED_KEYS and not isinstance(value, dict)}
    tables = {key: value for key, value in top.items() if key not in shared}
    network = _with_current_keys(network_path, UP, _read(network_path), [])
    network = {key: value for key, value in network.items() if key in SHARED_KEYS + NETWORK_KEYS}
    return HomeConfig(
        home, tables, _check_types(path, shared), _check_types(network_path, network), dropped=tuple(dropped)
    )


def load_config_or_default(home: Path) -> HomeConfig:
    """Read the settings files of a home. One that has none uses the `config.toml` of the default home."""
    config = load_config(home)
    if config.network or (home / CONFIG_FILE).exists():
        return config
    return replace(load_config(default_home()), network={})


def _read(path: Path) -> dict[str, Any]:
    try:
        return _normalise_keys(path, tomllib.loads(path.read_text(encoding="utf-8-sig")))  # Windows editors add a BOM
    except (FileNotFoundError, NotADirectoryError):
        return {}
    except (OSError, ValueError, RecursionError) as error:
        raise LocalError(f"{path}: {error}", field="config", fix="correct the file, or remove it") from None


def _normalise_keys(path: Path, table: Table) -> dict[str, Any]:
    result: dict[str, Any] = {}
    for raw_key, value in table.items():
        if (key := raw_key.replace("-", "_")) in result:
            raise LocalError(f"{path}: {key} is set twice", field="config", fix=f"remove {raw_key}")
        result[key] = _normalise_keys(path, value) if isinstance(value, dict) else value
    return result


def _with_current_keys(path: Path, name: tuple[str, ...], table: Table, dropped: list[DroppedKey]) -> dict[str, Any]:
    """Return the table `name` with its former keys renamed. Keys that no longer apply are moved to `dropped`."""
    result: dict[str, Any] = {}
    for stored_key, stored_value in table.items():
        key, value = current_entry(name, stored_key, stored_value)
        if key is None:
            dropped.append((name, stored_key))
        elif key in result:
            raise LocalError(f"{path} sets {key} under two names", field="config", fix=f"keep only {key}")
        else:
            result[key] = _with_current_keys(path, (*name, key), value, dropped) if isinstance(value, dict) else value
    return result


def _check_types(path: Path, shared: Table) -> Table:
    for key, value in shared.items():
        is_address_list = (
            key == "bootstrap" and isinstance(value, list) and all(isinstance(item, str) for item in value)
        )
        is_number = key in ("priority_fee_max", "rpc_rate_limit") and type(value) in (int, float)
        if not (isinstance(value, str) or is_address_list or is_number or key in NETWORK_KEYS):
            fix = f"write {key} = " + ('["/dnsaddr/seeds.example.org"]' if key == "bootstrap" else '"text"')
            raise LocalError(f"{path}: {key} has the wrong type", field="config", fix=fix)
    return shared
