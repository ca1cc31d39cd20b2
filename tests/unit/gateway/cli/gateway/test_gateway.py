"""`cyxnode gateway` refuses invalid options immediately, and `gateway keys` manages API keys."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from support.harness.command_line import Command, refused


def test_keys_are_added_listed_and_removed(command: Command, tmp_path: Path) -> None:
    home = ("--home", str(tmp_path))
    key = command("gateway", "keys", "add", "laptop", "--budget", "5", "--per-minute", "60", *home).out.strip()
    assert key.startswith("cyx-") and len(key) > 40
    listed = command("gateway", "keys", "list", *home).out
    assert listed.split() == ["laptop", "0.000000", "CYX", "spent", "of", "5.000000,", "60", "requests", "a", "minute"]
    assert json.loads(command("gateway", "keys", "list", "--json", *home).out)["budget_micro_cyx"] == 5_000_000
    refused(command("gateway", "keys", "add", "laptop", *home), "name", "already exists")
    assert command("gateway", "keys", "remove", "laptop", *home).code == 0
    refused(command("gateway", "keys", "remove", "laptop", *home), "name", "existing keys: none")


@pytest.mark.parametrize(
    ("options", "field"),
    [
        (("--no-key", "--listen", "0.0.0.0:0"), "no_key"),
        (("--from", "model.gguf"), "from"),
        (("--local", "--from", "/nowhere/model.gguf"), "from"),
        (("--budget", "0"), "budget"),
    ],
)
def test_invalid_options_are_refused(command: Command, options: tuple[str, ...], field: str) -> None:
    refused(command("gateway", *options), field)
