"""Tests the registry's records on disk: invalid ones, and looking up a model."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Any

import msgspec
import pytest

from cyxnode.executor.limits import MODEL_RECORD_MAX_BYTES
from cyxnode.extensions.serving.models.record import (
    find_registered,
    read_registry,
    remove_record,
    short_id,
    write_record,
)
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.language_model import model_id
from cyxnode.protocol.limits.shared import MICRO
from support.serving.model_registries import gguf_record, register_models


def written(folder: Path, **changes: Any) -> Path:
    """A record that was changed by hand, in JSON."""
    registered = write_record(folder, gguf_record("a"))
    path = folder / f"{registered.short_id}.json"
    document = json.loads(path.read_text())
    for key, value in changes.items():
        place, _, inner = key.partition("__")
        if inner:
            document[place][inner] = value
        else:
            document[place] = value
    path.write_text(json.dumps(document))
    return path


@pytest.mark.parametrize(
    ("changes", "text"),
    [
        ({"version": 2}, "version"),
        ({"price": -1}, "price"),
        ({"price": 2**64}, "price"),
        ({"price": 0.5}, "price"),
        ({"more": 1}, "more"),
        ({"manifest": 3}, "manifest"),
        ({"manifest__name": "../../etc/passwd"}, "name"),
        ({"manifest__kind": "pickle"}, "kind"),
        ({"manifest__digest": "AAAA"}, "digest"),
        ({"manifest__context_length": 10**9}, "context_length"),
        ({"manifest__tokenizer": "bytes"}, "tokenizer"),
        ({"manifest__quantisation": "Q8_0"}, "which does not match its file name"),
        ({"path": ""}, "model.path"),
        ({"server": "http://127.0.0.1:11434"}, "model.server"),
        ({"at_once": 0}, "at_once"),
        ({"at_once": 2}, "whose concurrency the node sets"),
        ({"server": "file:///etc/passwd"}, "server"),
    ],
)
def test_an_invalid_record_is_reported_and_hides_no_other(tmp_path: Path, changes: dict[str, Any], text: str) -> None:
    path = written(tmp_path, **changes)
    register_models(tmp_path, "b")
    registered, faults = read_registry([tmp_path])
    assert [one.record.manifest.name for one in registered] == ["b"]
    assert [fault.path for fault in faults] == [path]
    assert text in faults[0].reason
    assert "\n" not in faults[0].reason


def test_unreadable_record_files_are_reported(tmp_path: Path) -> None:
    (tmp_path / "text.json").write_bytes(b"\xff\xfe{")
    (tmp_path / "large.json").write_bytes(b" " * (MODEL_RECORD_MAX_BYTES + 1))
    (tmp_path / "folder.json").mkdir()
    os.mkfifo(tmp_path / "pipe.json")
    (tmp_path / "ignored.txt").write_text("")
    registered, faults = read_registry([tmp_path, tmp_path / "none"])
    assert registered == ()
    assert sorted(fault.path.name for fault in faults) == ["folder.json", "large.json", "pipe.json", "text.json"]


def test_a_model_is_found_by_name_and_by_id(tmp_path: Path) -> None:
    ids = register_models(tmp_path, ["a", "b"])
    registered, _ = read_registry([tmp_path])
    assert find_registered(registered, "b").id == ids["b"]
    assert find_registered(registered, ids["a"].hex()[:6]).id == ids["a"]
    assert find_registered(registered, short_id(ids["a"]).upper()).id == ids["a"]
    for text, fix in (("c", "the registered models are a, b"), (ids["a"].hex()[:5], "the registered models")):
        with pytest.raises(LocalError, match=fix):
            find_registered(registered, text)
    other = msgspec.structs.replace(gguf_record("b").manifest, context_length=128)
    write_record(tmp_path, gguf_record("b", manifest=other))
    with pytest.raises(LocalError, match=f"it matches .*{short_id(model_id(other))}"):
        find_registered(read_registry([tmp_path])[0], "b")
    for one in read_registry([tmp_path])[0]:
        remove_record(one)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    ("configured_price", "speed", "at_once", "price"),
    [(7, 20 * MICRO, 1, 7), (0, 20 * MICRO, 1, MICRO), (0, 20 * MICRO, 8, MICRO // 8), (0, 0, 1, 4 * MICRO)],
)
def test_the_default_price_follows_the_throughput(configured_price: int, speed: int, at_once: int, price: int) -> None:
    assert gguf_record("a", price=configured_price, at_once=at_once).price_at(speed) == price
