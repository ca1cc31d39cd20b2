"""The lines of a text file, with their numbers, a limit on a record's length, and a way to put them back."""

from __future__ import annotations

import csv
import io
from collections import deque
from contextlib import suppress
from itertools import islice
from typing import TextIO

from ....protocol.errors import LocatedError

_SAMPLED_LINES = 200
_CELL_LINES_MAX = 1_000  # A block is extended by this many lines to reach the end of a quoted cell.


class Lines:
    """Feeds single lines to `csv.reader`, or blocks of them to pyarrow."""

    def __init__(self, file: TextIO, name: str, record_max_chars: int) -> None:
        self.first_number = 1  # The number of the current record's first line.
        self.record = list[str]()  # The lines of the current record.
        self.pending = deque[str]()  # The lines that were put back.
        self.has_ended = False  # Whether the file ended before the current record did.
        self._file = file
        self._name = name
        self.record_max_chars = record_max_chars
        self._record_chars = 0

    def __iter__(self) -> Lines:
        return self

    def __next__(self) -> str:
        line = self.pending.popleft() if self.pending else self._read_line()
        if not line:
            self.has_ended = True
            raise StopIteration
        if len(line) > self.record_max_chars:
            self.begin_record()
            raise self.error(f"it has more than {self.record_max_chars} characters", "save it as CSV")
        self.record.append(line)
        self._record_chars += len(line)
        if self._record_chars > self.record_max_chars:
            raise csv.Error(f"it has more than {self.record_max_chars} characters")
        return line

    def begin_record(self, lines_to_reread: int = 0) -> None:
        """End the current record. The next one begins with its last `lines_to_reread` lines."""
        for _ in range(lines_to_reread):
            self.pending.appendleft(self.record.pop())
        self.first_number += len(self.record)
        self.record = []
        self.has_ended = False
        self._record_chars = 0

    def peek(self) -> list[str]:
        """Skip blank lines, and return the following ones without consuming them."""
        while (line := next(self, "")) and not line.strip():
            self.begin_record()
        with suppress(csv.Error):
            list(islice(self, _SAMPLED_LINES))
        head = list(self.record)
        self.begin_record(len(head))
        return head

    def read_block(self, size: int) -> str:
        """Return about `size` characters of lines. The caller adds their count to `first_number`, or puts them back."""
        self.begin_record()
        parts = [*self.pending, self._file.read(size), self._read_line()]
        self.pending.clear()
        quote_count = sum(part.count('"') for part in parts if '"' in part)
        rest_chars = len(parts[-1])
        for _ in range(_CELL_LINES_MAX):
            if quote_count % 2 == 0 or rest_chars > self.record_max_chars:
                break
            parts.append(self._read_line())
            quote_count += parts[-1].count('"')
            rest_chars += len(parts[-1])
        return "".join(parts)

    def put_back(self, block: str) -> None:
        self.pending += io.StringIO(block, newline="")

    def error(self, problem: str, fix: str) -> LocatedError:
        """Return the error for the current record."""
        return LocatedError(f"line {self.first_number}", f" cannot be read: {problem}", field=self._name, fix=fix)

    def _read_line(self) -> str:
        return self._file.readline(self.record_max_chars + 1)
