"""When a node takes itself for reachable, and when not."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cyxnode.p2p.limits.reach import REACH_ANSWER_AGE_S, REACH_ANSWERS_MAX, REACH_DOUBTS_MAX
from cyxnode.p2p.reach.reachability import NatMapping, Reachability, ReachAnswer, ReachVerdict, with_answers
from cyxnode.protocol.units import NodeId

OUTSIDE, INSIDE = "11.0.0.9", "10.0.0.9"


def answer(
    peer: int, reached: bool, at_s: float = 0, host: str = OUTSIDE, port: int = 9, same: bool = True
) -> ReachAnswer:
    return ReachAnswer(NodeId(bytes([peer]) * 32), host, port, reached, at_s, same)


def after(*rounds: list[ReachAnswer]) -> Reachability:
    known = Reachability()
    for number, answers in enumerate(rounds):
        known = with_answers(known, answers, number)
    return known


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
    known = after(answers)
    assert (known.verdict, known.leaning()) == (verdict, leaning)


def test_one_peer_cannot_be_two() -> None:
    assert after([answer(1, True)], [answer(1, True)]).verdict is ReachVerdict.UNKNOWN


def test_a_neighbour_behind_the_same_router_does_not_speak_for_the_world() -> None:
    inside = [answer(1, True, host=INSIDE), answer(2, True, host=INSIDE), answer(3, True, host=INSIDE)]
    assert after(inside).verdict is ReachVerdict.REACHABLE
    known = after([*inside, answer(4, False), answer(5, False)])
    assert known.verdict is ReachVerdict.UNREACHABLE
    assert known.seen_as() == (OUTSIDE,)


def test_calls_by_ipv6_do_not_outvote_those_by_ipv4() -> None:
    by_ipv6 = [answer(peer, True, host="2a00::9") for peer in (1, 2, 3)]
    assert after(by_ipv6).verdict is ReachVerdict.REACHABLE
    assert after([*by_ipv6, answer(4, False), answer(5, False)]).verdict is ReachVerdict.UNREACHABLE


def test_a_verdict_is_turned_round_only_when_it_was_contradicted_twice() -> None:
    yes, no = [answer(1, True), answer(2, True)], [answer(1, False), answer(2, False)]
    known = after(yes, no)
    assert (known.verdict, known.doubts, known.settled()) == (ReachVerdict.REACHABLE, 1, False)
    assert with_answers(known, yes, 3).doubts == 0
    assert with_answers(known, [], 3) == known
    assert REACH_DOUBTS_MAX == 2
    turned = with_answers(known, no, 3)
    assert (turned.verdict, turned.settled()) == (ReachVerdict.UNREACHABLE, True)


def test_old_answers_are_forgotten_and_all_of_them_together_the_verdict() -> None:
    known = after([answer(1, True), answer(2, True)])
    assert with_answers(known, [], REACH_ANSWER_AGE_S - 1).verdict is ReachVerdict.REACHABLE
    assert with_answers(known, [], REACH_ANSWER_AGE_S) == Reachability()


@given(st.lists(st.builds(answer, st.integers(1, 40), st.booleans(), st.floats(0, 10)), max_size=40))
def test_what_is_remembered_is_bounded_and_each_peer_counts_once(answers: list[ReachAnswer]) -> None:
    known = after(answers)
    assert len(known.answers) <= REACH_ANSWERS_MAX
    assert len({one.peer for one in known.answers}) == len(known.answers)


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
def test_the_kind_of_nat_is_told_from_connections_that_leave_from_one_port(
    answers: list[ReachAnswer], mapping: NatMapping
) -> None:
    assert after(answers).mapping(frozenset({"192.168.1.7"})) is mapping
