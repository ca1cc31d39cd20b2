"""Regression tests for operator calls that once broke a worker. `operations_run.py` searches for more."""

from __future__ import annotations

from pathlib import Path

import pytest

from cyxnode.executor.program.check import read_model
from cyxnode.executor.program.operations import operations
from cyxnode.protocol.errors import LocalError
from fuzz.operation_calls import program_of, valid_calls
from support.training.small_programs import packed

BROKEN = sorted((Path(__file__).parent / "broken_operations").iterdir())


@pytest.mark.parametrize("path", BROKEN, ids=[path.name for path in BROKEN])
def test_a_program_that_broke_a_worker_is_refused(path: Path) -> None:
    with pytest.raises(LocalError):
        read_model(path.read_bytes())


def test_most_generated_calls_pass_validation_and_reach_torch() -> None:
    passed = 0
    for name in operations():
        try:
            read_model(packed(program_of(name, 1)))
        except LocalError:
            continue
        passed += 1
    assert passed > 0.8 * len(operations())
    assert set(valid_calls()) <= set(operations())
