"""Modules that run when they are needed, also by who is imported meanwhile."""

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
def test_a_module_runs_once_a_name_of_it_is_called(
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
    made = module.Made()
    assert isinstance(made, module.Made) and type(made) is sys.modules[late].Made
