"""Decides whether the answers of a source are the names of a few classes."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from .eval_cases import normalized

CLASSES_MAX = 200
CLASS_NAME_MAX_CHARS = 80
_ROWS_PER_CLASS_MIN = 2


class ClassCounter:
    """Collects the distinct answers of a source, for as long as they may be classes.

    They are classes if there are 2 to CLASSES_MAX of them, each is one short line, and there are at least twice as many
    rows. With the `known` classes of a training, the number of rows does not matter. Answers that an exact match does
    not tell apart are one class, under the spelling that came first.
    """

    def __init__(self, known: Sequence[str] = ()) -> None:
        self._names: dict[str, str] | None = {exact_form(name): name for name in known}
        self._has_known = bool(known)
        self._rows = 0

    def add(self, answer: str) -> None:
        if self._names is None:
            return
        self._rows += 1
        name = answer.strip()
        self._names.setdefault(exact_form(name), name)
        is_name = len(name) <= CLASS_NAME_MAX_CHARS and len(name.splitlines()) == 1
        if not is_name or len(self._names) > CLASSES_MAX:
            self._names = None

    def classes(self) -> tuple[str, ...]:
        """Return the names in alphabetical order, with shorter numbers first, or nothing if they are no classes."""
        names = self._names or {}
        if len(names) < 2 or not (self._has_known or self._rows >= _ROWS_PER_CLASS_MIN * len(names)):
            return ()
        return tuple(names[key] for key in sorted(names, key=lambda key: (len(key) * key.isdecimal(), key)))


def classes_of(answers: Iterable[str], known: Sequence[str] = ()) -> tuple[str, ...]:
    counter = ClassCounter(known)
    for answer in answers:
        counter.add(answer)
    return counter.classes()


def exact_form(answer: str) -> str:
    """Return an answer without case, extra spaces and a final full stop."""
    return normalized(answer).removesuffix(".")
