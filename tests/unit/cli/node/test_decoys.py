"""What a node makes of its owner's decoys: states that are real, and steps that no juror who looks can find right."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from cyxnode.cli.node.decoys import FOLDER, marked, spoiled
from cyxnode.executor.training.case import Case, Wanted
from cyxnode.executor.training.judge import judge
from cyxnode.executor.training.work import TrainingWork
from cyxnode.protocol.contract.statements import Kind
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.ports.compute import Finding, Order
from cyxnode.protocol.tree import ShownState
from training_orders import CPU, posted, result_of


def shown_by(work: TrainingWork, wanted: Wanted) -> ShownState:
    proven = {part: result_of(work.show(wanted.leaf, part)) for part in wanted.parts}
    one = next(iter(proven.values()))
    return replace(one, parts={part: each.parts[part] for part, each in proven.items()})


def judged(order: Order, worked: Order, objected: int) -> Finding:
    """What a juror says of work that was done for another order."""
    work = TrainingWork(worked, CPU)
    done = result_of(work.work())
    case = Case(
        done.root,
        done.units,
        cid_of(done.result),
        False,
        (5, 9, 2, 17),
        4,
        objected,
        reference_entries=done.reference_entries,
    )
    looking, shown = judge(order, case), None
    while True:
        try:
            wanted = looking.send(shown)
        except StopIteration as ended:
            finding: Finding = ended.value
            return finding
        shown = None if wanted is None else shown_by(work, wanted)


@pytest.mark.slow
@pytest.mark.parametrize("optimizer", ["adamw", "sgd"])
def test_whoever_looks_condemns_a_decoy_and_whoever_did_not_is_at_fault(optimizer: str) -> None:
    order = posted(optimizer=optimizer)
    assert judged(order, order, 0).kind is Kind.RIGHT
    assert judged(order, spoiled(order), 0).kind is Kind.FALSE
    assert judged(order, spoiled(order), 5).kind is Kind.OVERLOOKED


def test_an_order_is_marked_for_as_long_as_it_is_under_way(tmp_path: Path) -> None:
    with marked(tmp_path, b"order"):
        assert len(list((tmp_path / FOLDER).iterdir())) == 1
    assert not list((tmp_path / FOLDER).iterdir())
