"""The findings about a fine-tuning's data. The gateway reads them, so this module does not import PyTorch."""

from __future__ import annotations

from dataclasses import dataclass, field

from ...protocol.errors import LocalError
from ..datasets.problem_groups import ProblemGroup, add_to_groups, place_and_message, valid_unicode

PROBLEMS_LISTED_MAX = 100


@dataclass(frozen=True, slots=True)
class Sample:
    """One decoded example. A preference pair has two named sequences, and any other example has one named ""."""

    place: str
    tokens: int
    trained_tokens: int
    sequences: dict[str, tuple[tuple[str, bool], ...]]  # pieces of text, and whether each is trained


@dataclass(frozen=True, slots=True)
class Problem:
    """An error for which training would refuse the data. `place` is empty if it concerns the whole source."""

    place: str
    message: str
    fix: str


@dataclass(frozen=True, slots=True)
class Lengths:
    """The distribution of tokens per sequence. The histogram's first bin begins at `shortest`."""

    shortest: int
    median: int
    longest: int
    bin_width: int
    histogram: list[int]


@dataclass(frozen=True, slots=True)
class TableHead:
    """A table's first rows as shortened texts, and each column's role, which is empty if it is not used."""

    columns: list[str]
    roles: list[str]
    rows: list[list[str]]
    is_guess: bool  # Whether the roles are only a proposal, which the setting `columns` must confirm.


@dataclass(slots=True)
class DataReport:
    """What has been found in the data so far. `samples` are the first examples."""

    architecture: str
    context: int | None
    has_chat_template: bool
    objective: str = ""
    examples: int = 0
    tokens: int = 0
    trained_tokens: int = 0
    lengths: Lengths | None = None
    samples: list[Sample] = field(default_factory=list)
    longest_sample: Sample | None = None
    problem_count: int = 0
    problems: list[Problem] = field(default_factory=list)
    problem_groups: list[ProblemGroup] = field(default_factory=list)
    skipped_count: int = 0  # The rows that `skip_invalid` leaves out, which `notes` lists.
    table: TableHead | None = None
    holds_values: bool = False  # Whether the table has numbers and categories, and so rather suits a graph.
    is_aborted: bool = False  # Whether an error made the rest of the source unreadable.
    notes: list[str] = field(default_factory=list)

    def add_problem(self, error: LocalError) -> None:
        self.problem_count += 1
        add_to_groups(self.problem_groups, error)
        if len(self.problems) < PROBLEMS_LISTED_MAX:
            self.problems.append(Problem(*place_and_message(error), valid_unicode(error.fix)))
