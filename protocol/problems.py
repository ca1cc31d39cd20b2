"""A warning or a failure that is reported instead of raised, with its fix as a field."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from .errors import CyxError, with_fix


@dataclass(frozen=True, slots=True)
class Problem:
    """`text` is the whole line for a person, including the fix. Code reads `fix` and `cause_codes` instead."""

    text: str
    fix: str = ""
    cause_codes: tuple[str, ...] = ()

    @staticmethod
    def with_fix(message: str, fix: str, *cause_codes: str) -> Problem:
        return Problem(with_fix(message, fix), fix, cause_codes)

    @staticmethod
    def of(error: CyxError) -> Problem:
        return Problem(str(error), error.fix, error.cause_codes)

    def after(self, context: str, *cause_codes: str) -> Problem:
        """Return this problem with `context` before its text, and with further causes."""
        return Problem(f"{context}: {self.text}", self.fix, (*cause_codes, *self.cause_codes))

    def as_error(self, kind: type[CyxError]) -> CyxError:
        """Return an error whose message is the whole text."""
        error = kind(self.text)
        error.fix = self.fix
        return error.caused_by(*self.cause_codes)


def fixes_by_text(problems: Iterable[Problem]) -> dict[str, str]:
    """Return the fixes for a JSON object whose released keys list only the texts."""
    return {problem.text: problem.fix for problem in problems if problem.fix}
