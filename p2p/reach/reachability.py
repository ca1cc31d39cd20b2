"""Decides from dial-back results whether this node is reachable. The caller passes the current time.

- Each peer's latest result counts for REACH_ANSWER_AGE_S, and only the newest REACH_ANSWERS_MAX are kept.
- If any result has a public address, only such results count, since a peer behind the same router can reach what the
  internet cannot. IPv4 results likewise outrank IPv6 ones, since many peers lack IPv6.
- A verdict needs results from REACH_ANSWERS_WANTED peers, and a majority among them.
- A verdict is reversed only after REACH_DOUBTS_MAX consecutive rounds have contradicted it.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from enum import Enum

from ...protocol.hosts import parse_ip
from ...protocol.units import NodeId
from ..limits.reach import REACH_ANSWER_AGE_S, REACH_ANSWERS_MAX, REACH_ANSWERS_WANTED, REACH_DOUBTS_MAX


class ReachVerdict(Enum):
    """Whether others can dial us."""

    UNKNOWN = "unknown"
    REACHABLE = "reachable"
    UNREACHABLE = "unreachable"


class NatMapping(Enum):
    """The behaviour of this node's NAT, inferred by comparing what peers observe."""

    UNKNOWN = "unknown"
    NONE = "none"  # no NAT: peers observe our own address
    STEADY = "steady"  # endpoint-independent: all peers observe the same address and port, so hole punching works
    CHANGING = "changing"  # endpoint-dependent: each peer observes a different address or port


@dataclass(frozen=True, slots=True)
class ReachAnswer:
    """One peer's dial-back result, with the host and port that it observed.

    `same_source` means that our connection to it came from the shared source port, so its `port` is comparable with
    others.
    """

    peer: NodeId
    host: str
    port: int
    reached: bool
    at_s: float
    same_source: bool = False


@dataclass(frozen=True, slots=True)
class Reachability:
    """The current verdict and its evidence. `doubts` counts the consecutive rounds that contradicted the verdict."""

    verdict: ReachVerdict = ReachVerdict.UNKNOWN
    answers: tuple[ReachAnswer, ...] = ()
    doubts: int = 0

    def counted(self) -> tuple[ReachAnswer, ...]:
        """Return the results that count: public IPv4 ones if there are any, else public ones, else all."""
        public_answers = tuple(answer for answer in self.answers if is_public(answer.host))
        return (
            tuple(answer for answer in public_answers if is_public_ipv4(answer.host)) or public_answers or self.answers
        )

    def leaning(self) -> ReachVerdict:
        """Return the verdict or, while there is none, the majority of the results so far."""
        return self.verdict if self.verdict is not ReachVerdict.UNKNOWN else _majority(self.counted(), 1)

    def settled(self) -> bool:
        """Return whether there is a verdict that the latest round has not contradicted."""
        return self.verdict is not ReachVerdict.UNKNOWN and self.doubts == 0

    def seen_as(self) -> tuple[str, ...]:
        """Return the hosts that peers observed, newest first."""
        return tuple(dict.fromkeys(answer.host for answer in sorted(self.counted(), key=lambda answer: -answer.at_s)))

    def mapping(self, own_hosts: frozenset[str]) -> NatMapping:
        """Classify the NAT by how peers observe our shared source port."""
        endpoints = {(answer.host, answer.port) for answer in self.counted() if answer.same_source}
        if self.counted() and all(answer.host in own_hosts for answer in self.counted()):
            return NatMapping.NONE
        if len({answer.peer for answer in self.counted() if answer.same_source}) < 2:
            return NatMapping.UNKNOWN
        return NatMapping.STEADY if len(endpoints) == 1 else NatMapping.CHANGING


def with_answers(state: Reachability, answers: Sequence[ReachAnswer], now_s: float) -> Reachability:
    """Return the state after a round of dial-backs, which may have produced no `answers`."""
    latest_by_peer = {
        answer.peer: answer for answer in (*state.answers, *answers) if now_s - answer.at_s < REACH_ANSWER_AGE_S
    }
    recent_answers = tuple(sorted(latest_by_peer.values(), key=lambda answer: (answer.at_s, answer.peer)))[
        -REACH_ANSWERS_MAX:
    ]
    new_state = replace(state, answers=recent_answers)
    if not recent_answers:
        return Reachability()
    verdict = _majority(new_state.counted(), REACH_ANSWERS_WANTED)
    if state.verdict is ReachVerdict.UNKNOWN:
        return replace(new_state, verdict=verdict, doubts=0)
    if verdict in (state.verdict, ReachVerdict.UNKNOWN) or not answers:
        return replace(new_state, doubts=state.doubts if not answers else 0)
    if state.doubts + 1 < REACH_DOUBTS_MAX:
        return replace(new_state, doubts=state.doubts + 1)
    return replace(new_state, verdict=verdict, doubts=0)


def _majority(answers: Sequence[ReachAnswer], min_answers: int) -> ReachVerdict:
    if len(answers) < min_answers:
        return ReachVerdict.UNKNOWN
    successes = sum(answer.reached for answer in answers)
    if 2 * successes == len(answers):
        return ReachVerdict.UNKNOWN
    return ReachVerdict.REACHABLE if 2 * successes > len(answers) else ReachVerdict.UNREACHABLE


def is_public_ipv4(host: str) -> bool:
    """Return whether a host is a public IPv4 address."""
    return ":" not in host and is_public(host)


def is_public(host: str) -> bool:
    """Return whether a host is an address of the public internet."""
    address = parse_ip(host)
    return address is not None and address.is_global
