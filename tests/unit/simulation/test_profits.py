"""Mean profits by behaviour, which are reported as violations only with enough samples."""

from __future__ import annotations

from cyxnode.simulation.cheaters.recruiting import BIDDER_CHEATS, drawn
from cyxnode.simulation.plan import Plan
from cyxnode.simulation.profits import LEAST_NODES, Total, against, mean, summed


def total(amount: int, nodes: int) -> Total:
    """Return the total for `nodes` nodes that each earned `amount`."""
    return amount * nodes, amount**2 * nodes, nodes


def violations(profits: dict[str, Total]) -> list[str]:
    """Return the violations among nodes whose whole profit comes from work."""
    return against(profits, profits)


def test_totals_are_summed_and_averaged_by_behaviour() -> None:
    totals = summed([{"honest": total(15, 2), "faker": total(-5, 1)}, {"honest": total(30, 1)}])
    assert totals == {"honest": (60, 1_350, 3), "faker": (-5, 25, 1)}
    assert mean(totals) == {"honest": 20, "faker": -5}


def test_honest_losses_and_profitable_cheats_are_reported() -> None:
    honest = total(10, LEAST_NODES)
    many = LEAST_NODES
    assert violations({"honest": honest, "juror": total(-1, many)}) == ["an honest juror loses 1 micro-CYX"]
    assert not violations({"honest": honest, "faker": total(10**9, many - 1), "hider": total(0, many)})
    [violation] = violations({"honest": honest, "faker": total(11, many)})
    assert violation.startswith("faker earns 11")


def test_a_gain_within_the_sampling_error_is_not_reported() -> None:
    lucky = summed([{"faker": total(0, LEAST_NODES)}, {"faker": total(100, LEAST_NODES // 2)}])
    assert not violations({"honest": total(20, LEAST_NODES), **lucky})


def test_the_fees_of_jurors_count_only_for_a_jurors_strategy() -> None:
    work_profits = dict.fromkeys(("honest", "hoarder", "false-accuser"), total(10, LEAST_NODES))
    profits = work_profits | dict.fromkeys(("hoarder", "false-accuser"), total(20, LEAST_NODES))
    [violation] = against(profits, work_profits)
    assert violation.startswith("false-accuser earns 20")


def test_dishonest_bidders_are_recruited_only_where_counterbids_exist() -> None:
    def bidders(peers: int, *, private: bool = False) -> set[str]:
        plans = [Plan(seed, peers=peers, cheaters=1.0, private=private) for seed in range(20)]
        return {name for plan in plans for name in drawn(plan, peers, buys=False).values()} & BIDDER_CHEATS.keys()

    assert (bidders(16), bidders(17, private=True), bidders(17)) == (set(), set(), set(BIDDER_CHEATS))
