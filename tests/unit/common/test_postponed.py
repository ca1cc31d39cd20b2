"""Lazy imports: a postponed module is executed on first use, even if that happens during another import."""

from __future__ import annotations

import importlib
import sys
from pathlib import Path
from threading import Event
from types import ModuleType

import pytest

from cyxnode.common.postponed import enable_postponing, postponed


def is_loaded(name: str) -> bool:
    return type(sys.modules[name]) is ModuleType


@pytest.mark.parametrize("needed", [False, True])
def test_a_postponed_module_is_loaded_when_one_of_its_names_is_called(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, needed: bool
) -> None:
    late, early = (f"{name}_{needed}".lower() for name in ("late", "early"))
    (tmp_path / f"{late}.py").write_text("class Made:\n    pass\n")
    (tmp_path / f"{early}.py").write_text(f"from {late} import Made\nmade = Made() if {needed} else None\n")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr("cyxnode.common.postponed._enabled", Event())
    enable_postponing()
    with postponed((late,)):
        module = importlib.import_module(early)
    assert is_loaded(late) == needed
    assert not isinstance(1, module.Made) and is_loaded(late) == needed
    instance = module.Made()
    assert isinstance(instance, module.Made) and type(instance) is sys.modules[late].Made
