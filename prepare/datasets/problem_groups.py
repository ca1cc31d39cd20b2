"""Groups the errors of a table's rows, so that a fault in a thousand rows is reported once."""

from __future__ import annotations

import re
from dataclasses import dataclass, field

from ...protocol.errors import LocalError, LocatedError

GROUPS_MAX = 20
PLACES_MAX = 100
_OTHERS = "has another error"
_DETAILS = re.compile(r"\b\d+\b(?! cells|')")  # positions and lengths, but not a row's width or a column's name


@dataclass(slots=True)
class ProblemGroup:
    """The rows whose errors differ only in a position, with the first one's message and the first PLACES_MAX places."""

    message: str
    fix: str
    count: int = 0
    places: list[str] = field(default_factory=list)

    def skipping_note(self) -> str:
        places = ", ".join(self.places) + ", …" * (self.count > len(self.places))
        return (
            f"{self.count:,} invalid {'row is' if self.count == 1 else 'rows are'} left out ({places}): {self.message}"
        )


def add_to_groups(groups: list[ProblemGroup], error: LocalError) -> None:
    """Count an error in its group. Beyond GROUPS_MAX groups, all further kinds of error share one."""
    place, message = place_and_message(error)
    kinds = (_DETAILS.sub("", message), _OTHERS if place else None)
    group = next((group for group in groups if _DETAILS.sub("", group.message) in kinds), None)
    if group is None:
        is_full = place and len(groups) >= GROUPS_MAX
        group = ProblemGroup(_OTHERS, "") if is_full else ProblemGroup(message, valid_unicode(error.fix))
        groups.append(group)
    group.count += 1
    if place and len(group.places) < PLACES_MAX:
        group.places.append(place)


def place_and_message(error: LocalError) -> tuple[str, str]:
    """Split an error into its place, which is empty if it concerns the whole source, and the rest."""
    place, message = (error.place, error.problem) if isinstance(error, LocatedError) else ("", error.message)
    return valid_unicode(place), valid_unicode(message)


def valid_unicode(text: str) -> str:
    """Replace unpaired surrogates, which a message may quote from the data."""
    return text.encode(errors="replace").decode()
