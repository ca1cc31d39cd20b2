"""Mean profits by behaviour, which are reported as violations only with enough samples."""

from __future__ import annotations

from cyxnode.simulation.profits import LEAST_NODES, Total, against, mean, summed


def total(amount: int, nodes: int) -> Total:
    """Return the total for `nodes` nodes that each earned `amount`."""
    return amount * nodes, amount**2 * nodes, nodes


def test_totals_are_summed_and_averaged_by_behaviour() -> None:
    totals = summed([{"honest": total(15, 2), "faker": total(-5, 1)}, {"honest": total(30, 1)}])
    assert totals == {"honest": (60, 1_350, 3), "faker": (-5, 25, 1)}
    assert mean(totals) == {"honest": 20, "faker": -5}


def test_honest_losses_and_profitable_cheats_are_reported() -> None:
    honest = total(10, LEAST_NODES)
    many = LEAST_NODES
    assert against({"honest": honest, "juror": total(-1, many)}) == ["an honest juror loses 1 micro-CYX"]
    assert not against({"honest": honest, "faker": total(10**9, many - 1), "hider": total(0, many)})
    [violation] = against({"honest": honest, "faker": total(11, many)})
    assert violation.startswith("faker earns 11")


def test_a_gain_within_the_sampling_error_is_not_reported() -> None:
    lucky = summed([{"faker": total(0, LEAST_NODES)}, {"faker": total(100, LEAST_NODES // 2)}])
    assert not against({"honest": total(20, LEAST_NODES), **lucky})
