"""Notes which stored steps of a run have changed, so that a reader can trust the rest without reading it again.

A write at or before the last stored loss is a rewrite. It gets the next revision number, and the list keeps that with
the first step that it changed. Appending steps, which is the rule, notes nothing.
"""

from __future__ import annotations

import sqlite3

import msgspec

REWRITES_MAX = 64  # Older ones are merged, which only makes a reader that lags so far read more.


def last_loss_step(connection: sqlite3.Connection, node: int) -> int:
    """Return the last step that has a stored loss, or 0."""
    (step,) = connection.execute("SELECT max(step) FROM losses WHERE node = ?", (node,)).fetchone()
    return int(step or 0)


def note_rewrite(connection: sqlite3.Connection, node: int, first_step: int) -> None:
    """Note in the writer's transaction that steps from `first_step` on have changed."""
    rewrites = _read(connection, node)
    revision = rewrites[-1][0] + 1 if rewrites else 1
    rewrites = [*(rewrite for rewrite in rewrites if rewrite[1] < first_step), (revision, first_step)]
    if len(rewrites) > REWRITES_MAX:
        rewrites[:2] = [(rewrites[1][0], rewrites[0][1])]
    row = f"rewrites/{node}", msgspec.json.encode(rewrites).decode()
    connection.execute("INSERT OR REPLACE INTO documents VALUES (?, ?)", row)


def current_revision(connection: sqlite3.Connection, node: int) -> int:
    return max((revision for revision, _ in _read(connection, node)), default=0)


def is_unchanged(connection: sqlite3.Connection, node: int, before_step: int, since_revision: int) -> bool:
    """Return whether the steps before `before_step` are as they were at a revision."""
    return all(revision <= since_revision or step >= before_step for revision, step in _read(connection, node))


def _read(connection: sqlite3.Connection, node: int) -> list[tuple[int, int]]:
    """Return pairs of a revision and its first step. Both rise along the list."""
    row = connection.execute("SELECT json FROM documents WHERE name = ?", (f"rewrites/{node}",)).fetchone()
    return [] if row is None else msgspec.json.decode(row[0], type=list[tuple[int, int]])
