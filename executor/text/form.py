"""Whether a text can still become one of a given form, byte by byte. No torch.

A form is made of parts. What came until now may be read in several ways: each is a stack of the parts that are still to
come, the next one on top, and all of them are the state. A byte that fits no top leaves none.

Worker and jurors must read alike, whatever a stranger's form is like, and none may hold them up. So of more than
FORM_PARSES_MAX ways the first ones count, always in the same order: what is written so has the form all the same.

Why not the grammars of llama.cpp: native code in the node's own process would read what a stranger has written, and the
other engines would have none.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache
from weakref import WeakValueDictionary

from ...protocol.errors import LocalError
from ..limits import FORM_PARSES_MAX, FORM_PREFIX_STEPS_MAX, FORM_STACK_CACHE_SIZE, FORM_STEPS_MAX


@dataclass(frozen=True, slots=True, eq=False)
class OneOf:
    """One byte."""

    allowed: frozenset[int]


@dataclass(frozen=True, slots=True, eq=False)
class InOrder:
    """One part after the other."""

    parts: tuple[Part, ...]


@dataclass(frozen=True, slots=True, eq=False)
class Either:
    """One of several parts."""

    parts: tuple[Part, ...]


@dataclass(frozen=True, slots=True, eq=False)
class AnyTimes:
    """A part that has a byte at least, as often as one likes, or not at all."""

    part: Part


@dataclass(frozen=True, slots=True, eq=False)
class GrammarReference:
    """A part that stands elsewhere, so that it may hold itself."""

    name: str


Part = OneOf | InOrder | Either | AnyTimes | GrammarReference


@dataclass(frozen=True, slots=True, eq=False, weakref_slot=True)
class Stack:
    """`part`, and what comes after it; None is the end. Equal ones are one, so that no comparison has to go down."""

    part: Part
    rest: Stack | None


State = tuple[Stack | None, ...]
NOTHING = InOrder(())


def literal(text: bytes) -> Part:
    """Just this."""
    return InOrder(tuple(OneOf(frozenset({byte})) for byte in text))


def up_to(times: int, part: Part) -> Part:
    """So many of a part at most."""
    more: Part = NOTHING
    for _ in range(times):
        more = Either((InOrder((part, more)), NOTHING))
    return more


class OutputGrammar:
    """`named` has all parts that are called by name. Raises LocalError for one that holds itself and nothing else."""

    def __init__(self, root: Part, named: Mapping[str, Part]) -> None:
        self._named = named
        self._stacks = WeakValueDictionary[tuple[int, int], Stack]()
        self._tops = lru_cache(FORM_STACK_CACHE_SIZE)(self._read_tops)
        self._steps = 0
        for part in (root, *named.values()):
            if not self._tops(self._on(part, None)):
                raise LocalError(
                    "is a circular reference that describes no value", field="task.form", fix="describe a value"
                )
            if self._steps > FORM_STEPS_MAX:
                raise LocalError("has too many references", field="task.form", fix="simplify the schema")
        self.start: State = self._tops(self._on(root, None))

    def begun(self, text: bytes) -> State:
        """The state after the beginning of a text. Raises LocalError when that takes too long to tell."""
        state = self.start
        most = self._steps + FORM_PREFIX_STEPS_MAX
        for place in range(len(text)):
            state = self.after(state, text[place : place + 1])
            if self._steps > most:
                raise LocalError(
                    "is too complex to match against the schema",
                    field="task.begun",
                    fix="shorten the prefix, or simplify the schema",
                )
        return state

    def after(self, state: State, text: bytes) -> State:
        """The state once `text` has come; empty when it does not fit."""
        for byte in text:
            found = dict[Stack | None, None]()
            for stack in state:
                if stack is not None and isinstance(stack.part, OneOf) and byte in stack.part.allowed:
                    found.update(dict.fromkeys(self._tops(stack.rest)))
                    if len(found) >= FORM_PARSES_MAX:
                        break
            state = tuple(found)[:FORM_PARSES_MAX]
        return state

    def next_bytes(self, state: State) -> frozenset[int]:
        """All that may come next."""
        tops = [stack.part for stack in state if stack is not None]
        return frozenset[int]().union(*(part.allowed for part in tops if isinstance(part, OneOf)))

    def complete(self, state: State) -> bool:
        """Whether the text may end here."""
        return None in state

    def _on(self, part: Part, rest: Stack | None) -> Stack:
        return self._stacks.setdefault((id(part), id(rest)), Stack(part, rest))

    def _read_tops(self, stack: Stack | None) -> State:
        """The same stack in all ways in which it begins with a byte, or is empty."""
        todo = [stack]
        seen = set[Stack | None]()
        found = list[Stack | None]()
        while todo and len(found) < FORM_PARSES_MAX:
            self._steps += 1
            stack = todo.pop()
            if stack in seen:
                continue
            seen.add(stack)
            if stack is None:
                found.append(stack)
                continue
            match stack.part:
                case OneOf():
                    found.append(stack)
                case InOrder(parts):
                    rest = stack.rest
                    for one in reversed(parts):
                        rest = self._on(one, rest)
                    todo.append(rest)
                case Either(parts):
                    todo += [self._on(one, stack.rest) for one in reversed(parts)]
                case AnyTimes(one):
                    todo += [self._on(one, stack), stack.rest]
                case GrammarReference(name):
                    todo.append(self._on(self._named[name], stack.rest))
        return tuple(found)
