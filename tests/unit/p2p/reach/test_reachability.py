"""How a node decides from dial-backs whether it is reachable."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cyxnode.p2p.limits.reach import REACH_ANSWER_AGE_S, REACH_ANSWERS_MAX, REACH_DOUBTS_MAX
from cyxnode.p2p.reach.reachability import NatMapping, Reachability, ReachAnswer, ReachVerdict, with_answers
from cyxnode.protocol.units import NodeId

OUTSIDE = "11.0.0.9"
INSIDE = "10.0.0.9"


def answer(
    peer: int, reached: bool, at_s: float = 0, host: str = OUTSIDE, port: int = 9, same: bool = True
) -> ReachAnswer:
    return ReachAnswer(NodeId(bytes([peer]) * 32), host, port, reached, at_s, same)


def after(*rounds: list[ReachAnswer]) -> Reachability:
    reachability = Reachability()
    for number, answers in enumerate(rounds):
        reachability = with_answers(reachability, answers, number)
    return reachability


@pytest.mark.parametrize(
    ("answers", "verdict", "leaning"),
    [
        ([], ReachVerdict.UNKNOWN, ReachVerdict.UNKNOWN),
        ([answer(1, True)], ReachVerdict.UNKNOWN, ReachVerdict.REACHABLE),
        ([answer(1, False)], ReachVerdict.UNKNOWN, ReachVerdict.UNREACHABLE),
        ([answer(1, True), answer(2, False)], ReachVerdict.UNKNOWN, ReachVerdict.UNKNOWN),
        ([answer(1, True), answer(2, True)], ReachVerdict.REACHABLE, ReachVerdict.REACHABLE),
        ([answer(1, False), answer(2, False)], ReachVerdict.UNREACHABLE, ReachVerdict.UNREACHABLE),
        ([answer(1, True), answer(2, False), answer(3, False)], ReachVerdict.UNREACHABLE, ReachVerdict.UNREACHABLE),
    ],
)
def test_two_peers_have_to_agree(answers: list[ReachAnswer], verdict: ReachVerdict, leaning: ReachVerdict) -> None:
    reachability = after(answers)
    assert (reachability.verdict, reachability.leaning()) == (verdict, leaning)


def test_repeated_answers_of_one_peer_count_once() -> None:
    assert after([answer(1, True)], [answer(1, True)]).verdict is ReachVerdict.UNKNOWN


def test_peers_on_the_lan_do_not_outvote_public_ones() -> None:
    inside = [answer(1, True, host=INSIDE), answer(2, True, host=INSIDE), answer(3, True, host=INSIDE)]
    assert after(inside).verdict is ReachVerdict.REACHABLE
    reachability = after([*inside, answer(4, False), answer(5, False)])
    assert reachability.verdict is ReachVerdict.UNREACHABLE
    assert reachability.seen_as() == (OUTSIDE,)


def test_ipv6_dial_backs_do_not_outvote_ipv4_ones() -> None:
    by_ipv6 = [answer(peer, True, host="2a00::9") for peer in (1, 2, 3)]
    assert after(by_ipv6).verdict is ReachVerdict.REACHABLE
    assert after([*by_ipv6, answer(4, False), answer(5, False)]).verdict is ReachVerdict.UNREACHABLE


def test_a_verdict_flips_only_after_two_contradicting_rounds() -> None:
    yes = [answer(1, True), answer(2, True)]
    no = [answer(1, False), answer(2, False)]
    reachability = after(yes, no)
    assert (reachability.verdict, reachability.doubts, reachability.settled()) == (ReachVerdict.REACHABLE, 1, False)
    assert with_answers(reachability, yes, 3).doubts == 0
    assert with_answers(reachability, [], 3) == reachability
    assert REACH_DOUBTS_MAX == 2
    turned = with_answers(reachability, no, 3)
    assert (turned.verdict, turned.settled()) == (ReachVerdict.UNREACHABLE, True)


def test_the_verdict_expires_with_its_answers() -> None:
    reachability = after([answer(1, True), answer(2, True)])
    assert with_answers(reachability, [], REACH_ANSWER_AGE_S - 1).verdict is ReachVerdict.REACHABLE
    assert with_answers(reachability, [], REACH_ANSWER_AGE_S) == Reachability()


@given(st.lists(st.builds(answer, st.integers(1, 40), st.booleans(), st.floats(0, 10)), max_size=40))
def test_stored_answers_are_bounded_and_unique_per_peer(answers: list[ReachAnswer]) -> None:
    reachability = after(answers)
    assert len(reachability.answers) <= REACH_ANSWERS_MAX
    assert len({one.peer for one in reachability.answers}) == len(reachability.answers)


@pytest.mark.parametrize(
    ("answers", "mapping"),
    [
        ([answer(1, False)], NatMapping.UNKNOWN),
        ([answer(1, False), answer(2, False)], NatMapping.STEADY),
        ([answer(1, False), answer(2, False, port=10)], NatMapping.CHANGING),
        ([answer(1, False), answer(2, False, host="11.0.0.10")], NatMapping.CHANGING),
        ([answer(1, False), answer(2, False, port=10, same=False)], NatMapping.UNKNOWN),
        ([answer(1, True, host="192.168.1.7"), answer(2, True, host="192.168.1.7")], NatMapping.NONE),
    ],
)
def test_the_nat_type_is_inferred_from_connections_with_one_source_port(
    answers: list[ReachAnswer], mapping: NatMapping
) -> None:
    assert after(answers).mapping(frozenset({"192.168.1.7"})) is mapping
