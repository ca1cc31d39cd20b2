"""The durable record of one identity: its earnings by day, its last known balances, and the jobs it worked on.

Every view of earnings reads this file. It is SQLite and not part of the journal, because a running node owns its
journal alone, while `status`, `wallet` and the dashboard read and update this record from other processes.

A transaction counts once, however many processes read the chain at once. It is queued only while it is not older than
the cursor of its address, it is booked in the database transaction that marks it as done, and it is forgotten only
once it is older than all cursors. All methods block.
"""

from __future__ import annotations

import math
import sqlite3
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from datetime import date, timedelta
from functools import reduce
from pathlib import Path
from typing import Literal

import msgspec
from msgspec.structs import replace

from ...protocol import stored
from ...protocol.errors import LocalError
from ...protocol.loss_curve import Point, extended
from .limits import DAYS_SHOWN, JOBS_KEPT, JOBS_SHOWN, JOBS_SHOWN_MAX, LOCK_TIMEOUT_S
from .status import OPEN_STATUSES, Amounts, Balances, Earnings, EarningsDay, JobRow

RECORD_FILE = "earnings.sqlite3"
FORMAT_VERSION = 1
_TABLES = (
    "accounts (id INTEGER PRIMARY KEY, genesis BLOB, program BLOB, owner BLOB, read_at_ms INTEGER, state BLOB,"
    " UNIQUE (genesis, program, owner))",
    "cursors (account INTEGER, address BLOB, slot INTEGER, PRIMARY KEY (account, address))",
    "transactions (account INTEGER, signature TEXT, slot INTEGER, unix_s INTEGER, done INTEGER,"
    " PRIMARY KEY (account, signature))",
    "sums (account INTEGER, day TEXT, kind TEXT, amount INTEGER, PRIMARY KEY (account, day, kind))",
    "jobs (account INTEGER, job TEXT, role TEXT, at_ms INTEGER, row BLOB, PRIMARY KEY (account, job))",
)
_INDEXES = ("queued ON transactions (account, done, slot)", "newest ON jobs (account, role, at_ms)")
Kind = Literal[
    "work", "inference", "judging", "slashed", "shares", "fee_lamports", "refund_lamports", "moved", "fine_max"
]
"""The categories of the daily sums.

`slashed` is the stored name for all losses. `moved` is the net change of escrow balance plus stake. `fine_max` is an
upper bound for an unknown amount that was slashed from a juror before release 0.4.0.
"""
ListedTransaction = tuple[str, int, int]  # a transaction's signature, slot and Unix time


class AccountState(msgspec.Struct, frozen=True, kw_only=True):
    """A key's last known state on the chain. `unexplained` is money that no recorded transaction accounts for."""

    balances: Balances | None = None
    work_paid: int = 0  # the program's lifetime counter of paid prices, before shares
    unexplained: int = 0
    is_node: bool = False
    rpc: str = ""


@dataclass(frozen=True, slots=True)
class EarningsAccount:
    """One key on one network. A chain that was reset is another network."""

    id: int
    network: tuple[bytes, bytes]  # genesis hash and program
    owner: bytes
    state: AccountState


@dataclass(slots=True)
class Booking:
    """The effect of one transaction on a key's sums and on the rows of its jobs."""

    signature: str
    unix_s: int
    amounts: dict[Kind, int] = field(default_factory=dict)
    jobs: list[JobRow] = field(default_factory=list)

    def add(self, kind: Kind, amount: int) -> None:
        self.amounts[kind] = self.amounts.get(kind, 0) + amount


class EarningsRecord:
    """The record in an identity's folder. Raises LocalError when the file is damaged, newer, or cannot be written."""

    def __init__(self, folder: Path) -> None:
        self.path = folder / RECORD_FILE

    def latest(self, network: tuple[bytes, bytes] | None = None) -> EarningsAccount | None:
        """Return the most recently updated account, of `network` if given, or None. This never creates the file."""
        if not self.path.is_file():
            return None
        with self._open() as db:
            rows = db.execute("SELECT id, genesis, program, owner, state FROM accounts ORDER BY read_at_ms DESC")
            accounts = (
                EarningsAccount(entry[0], (entry[1], entry[2]), entry[3], _decode_state(entry[4]))
                for entry in rows.fetchall()
            )
            return next((entry for entry in accounts if network in (None, entry.network)), None)

    def account(self, network: tuple[bytes, bytes], owner: bytes) -> int:
        """Return the id of a key's account on a network, creating the account if necessary."""
        with self._open(write=True) as db:
            key = (*network, owner)
            empty = stored.encode(AccountState())
            db.execute("INSERT OR IGNORE INTO accounts VALUES (NULL, ?, ?, ?, 0, ?)", (*key, empty))
            query = "SELECT id FROM accounts WHERE genesis = ? AND program = ? AND owner = ?"
            return int(db.execute(query, key).fetchone()[0])

    def update(self, account: int, now_ms: int, **changes: object) -> None:
        """Change fields of an AccountState."""
        with self._open(write=True) as db:
            _update(db, account, now_ms, changes)

    # transactions

    def cursor(self, account: int, address: bytes) -> int:
        """Return the slot before which all of an address's transactions have been queued."""
        with self._open() as db:
            return _cursor(db, account, address)

    def queue(
        self,
        account: int,
        address: bytes,
        transactions: Sequence[ListedTransaction],
        renewal_fees: Mapping[str, int] | None = None,
    ) -> None:
        """Queue `transactions`, which must be all of the address's since its cursor, and advance the cursor.

        The transactions in `renewal_fees` only cost a fee, and both of the key's addresses list them. Their rows would
        be most of an idle node's writes, so each is booked without one when the second cursor passes it.
        """
        with self._open(write=True) as db:
            since = _cursor(db, account, address)
            newest = max([since, *(slot for _, slot, _ in transactions)])
            query = "SELECT min(slot) FROM cursors WHERE account = ? AND address != ?"
            other_cursor = db.execute(query, (account, address)).fetchone()[0] or 0
            for signature, slot, unix_s in dict.fromkeys(entry for entry in transactions if entry[1] >= since):
                fee = (renewal_fees or {}).get(signature)
                if fee is None:
                    row = account, signature, slot, unix_s
                    db.execute("INSERT OR IGNORE INTO transactions VALUES (?, ?, ?, ?, 0)", row)
                elif slot < min(newest, other_cursor) and not _has_transaction(db, account, signature):
                    _add(db, account, date.fromtimestamp(unix_s).isoformat(), {"fee_lamports": fee})
            on_conflict = "ON CONFLICT (account, address) DO UPDATE SET slot = excluded.slot"
            db.execute(f"INSERT INTO cursors VALUES (?, ?, ?) {on_conflict}", (account, address, newest))

    def queued(self, account: int, limit: int, skip: int = 0) -> list[ListedTransaction]:
        """Return the transactions that are not booked yet, newest first."""
        with self._open() as db:
            query = "SELECT signature, slot, unix_s FROM transactions WHERE account = ? AND done = 0"
            order = "ORDER BY slot DESC, rowid LIMIT ? OFFSET ?"
            return db.execute(f"{query} {order}", (account, limit, skip)).fetchall()

    def book(self, account: int, bookings: Sequence[Booking]) -> None:
        with self._open(write=True) as db:
            for booking in bookings:
                mark = "UPDATE transactions SET done = 1 WHERE account = ? AND signature = ? AND done = 0"
                if db.execute(mark, (account, booking.signature)).rowcount:
                    _add(db, account, date.fromtimestamp(booking.unix_s).isoformat(), booking.amounts)
                    for job in booking.jobs:
                        _book_job(db, account, job)

    def reconcile(self, account: int, on_chain: int, now_ms: int) -> None:
        """Compare the record with the chain, and prune old transactions and jobs.

        `on_chain` is the escrow balance plus the stake at a moment when all transactions were booked. In earlier
        releases the amount slashed from a juror depended on its free stake, which no transaction shows, so it is
        inferred from the difference.
        """
        with self._open(write=True) as db:
            sums = _sums(db, account)
            unexplained = _read_state(db, account).unexplained
            missing = sums.get("moved", 0) + unexplained - on_chain
            last_slashing = db.execute("SELECT max(day) FROM sums WHERE account = ? AND kind = 'fine_max'", (account,))
            if 0 < missing <= sums.get("fine_max", 0):
                _add(db, account, last_slashing.fetchone()[0], {"slashed": missing, "moved": -missing})
                missing = 0
            db.execute("DELETE FROM sums WHERE account = ? AND kind = 'fine_max'", (account,))
            _update(db, account, now_ms, {"unexplained": unexplained - missing})
            oldest = "(SELECT min(slot) FROM cursors WHERE account = :id)"
            db.execute(f"DELETE FROM transactions WHERE account = :id AND done AND slot < {oldest}", {"id": account})
            for role in ("worked", "judged"):
                role_filter = "FROM jobs WHERE account = :id AND role = :role"
                cutoff = f"(SELECT at_ms {role_filter} ORDER BY at_ms DESC LIMIT 1 OFFSET {JOBS_KEPT})"
                db.execute(f"DELETE {role_filter} AND at_ms <= {cutoff}", {"id": account, "role": role})

    def earnings(self, account: int, today: date | None = None) -> Earnings:
        """Return an account's lifetime and daily earnings. Days follow this machine's time zone at booking time."""
        today = today or date.today()
        days = [(today - timedelta(age)).isoformat() for age in reversed(range(DAYS_SHOWN))]
        with self._open() as db:
            state = _read_state(db, account)
            sums = _sums(db, account)
            by_day: dict[str, dict[str, int]] = {day: {} for day in days}
            query = "SELECT day, kind, amount FROM sums WHERE account = ? AND day BETWEEN ? AND ?"
            for day, kind, amount in db.execute(query, (account, days[0], days[-1])):
                by_day[day][kind] = amount
            query = "SELECT count(*) FROM transactions WHERE account = ? AND done = 0"
            queued = db.execute(query, (account,)).fetchone()[0]
        undated = net_of_shares(max(0, state.work_paid - sum(sums.get(k, 0) for k in ("work", "inference", "shares"))))
        return Earnings(
            lifetime=_amounts(sums, undated),
            today=_amounts(by_day[days[-1]]),
            days=tuple(EarningsDay(day, _amounts(by_day[day])) for day in days),
            unread_transactions=queued,
            complete=not (queued or undated or state.unexplained),
        )

    # jobs

    def put_jobs(self, account: int, rows: Sequence[JobRow]) -> None:
        """Store the progress of a node's jobs, keeping what was already booked from the chain."""
        with self._open(write=True) as db:
            for row in rows:
                existing = _job(db, account, row.job_id)
                _put_job(db, account, row if existing is None else _merge_progress(existing, row))
                if existing is None:
                    _drop_old_charts(db, account)

    def jobs(self, account: int, role: str, limit: int) -> list[JobRow]:
        """Return up to `limit` jobs of one role, newest first."""
        with self._open() as db:
            query = "SELECT row FROM jobs WHERE account = ? AND role = ? ORDER BY at_ms DESC LIMIT ?"
            return [_decode_row(raw) for (raw,) in db.execute(query, (account, role, limit))]

    @contextmanager
    def _open(self, *, write: bool = False) -> Iterator[sqlite3.Connection]:
        """Open the database for one transaction, creating its tables if necessary."""
        try:
            if write and not self.path.exists():
                self.path.touch(mode=0o600)  # the endpoint's URL may hold an API key
            with closing(sqlite3.connect(self.path, timeout=LOCK_TIMEOUT_S, isolation_level=None)) as db:
                version = db.execute("PRAGMA user_version").fetchone()[0]
                stored.refuse_newer(str(self.path), version, FORMAT_VERSION, field="data dir")
                db.execute("BEGIN IMMEDIATE" if write or not version else "BEGIN")
                if not version:
                    for table in _TABLES:
                        db.execute(f"CREATE TABLE IF NOT EXISTS {table}")
                    for index in _INDEXES:
                        db.execute(f"CREATE INDEX IF NOT EXISTS {index}")
                    db.execute(f"PRAGMA user_version = {FORMAT_VERSION}")
                yield db
                db.execute("COMMIT")
        except (sqlite3.OperationalError, OSError) as error:
            raise LocalError(
                f"{self.path}: {error}",
                field="data dir",
                fix="check the file's owner and permissions, and the free disk space",
            ) from None
        except sqlite3.DatabaseError as error:
            fix = "restore it from a backup, or move it away to have it rebuilt from the chain's history"
            raise LocalError(f"{self.path} is damaged: {error}", field="data dir", fix=fix) from None


def net_of_shares(prices: int) -> int:
    """Return the worker's part of a price. For a sum of prices, it is low by less than 1 micro-CYX per price."""
    return prices - prices // 10


def _amounts(sums: Mapping[str, int], undated: int = 0) -> Amounts:
    work, inference, judging = (sums.get(kind, 0) for kind in ("work", "inference", "judging"))
    return Amounts(
        earned_micro_cyx=work + inference + judging + undated,
        work_micro_cyx=work,
        inference_micro_cyx=inference,
        judging_micro_cyx=judging,
        undated_micro_cyx=undated,
        lost_micro_cyx=sums.get("slashed", 0),
        slashed_micro_cyx=sums.get("slashed", 0),
        shares_micro_cyx=sums.get("shares", 0),
        fee_lamports=sums.get("fee_lamports", 0),
        refund_lamports=sums.get("refund_lamports", 0),
    )


def _add(db: sqlite3.Connection, account: int, day: str, amounts: Mapping[Kind, int]) -> None:
    query = "INSERT INTO sums VALUES (?, ?, ?, ?) ON CONFLICT (account, day, kind) DO UPDATE SET amount = amount + ?"
    db.executemany(query, [(account, day, kind, amount, amount) for kind, amount in amounts.items() if amount])


def _sums(db: sqlite3.Connection, account: int) -> dict[str, int]:
    return dict(db.execute("SELECT kind, sum(amount) FROM sums WHERE account = ? GROUP BY kind", (account,)))


def _has_transaction(db: sqlite3.Connection, account: int, signature: str) -> bool:
    query = "SELECT 1 FROM transactions WHERE account = ? AND signature = ?"
    return db.execute(query, (account, signature)).fetchone() is not None


def _cursor(db: sqlite3.Connection, account: int, address: bytes) -> int:
    row = db.execute("SELECT slot FROM cursors WHERE account = ? AND address = ?", (account, address)).fetchone()
    return int(row[0]) if row else 0


def _decode_state(raw: bytes) -> AccountState:
    return stored.decode(raw, AccountState, "an account of the earnings record")


def _read_state(db: sqlite3.Connection, account: int) -> AccountState:
    row = db.execute("SELECT state FROM accounts WHERE id = ?", (account,)).fetchone()
    return _decode_state(row[0]) if row else AccountState()


def _update(db: sqlite3.Connection, account: int, now_ms: int, changes: Mapping[str, object]) -> None:
    state = stored.encode(replace(_read_state(db, account), **changes))
    db.execute("UPDATE accounts SET read_at_ms = ?, state = ? WHERE id = ?", (now_ms, state, account))


def _decode_row(raw: bytes) -> JobRow:
    return stored.decode(raw, JobRow, "a job of the earnings record")


def _job(db: sqlite3.Connection, account: int, job_id: str) -> JobRow | None:
    row = db.execute("SELECT row FROM jobs WHERE account = ? AND job = ?", (account, job_id)).fetchone()
    return _decode_row(row[0]) if row else None


def _put_job(db: sqlite3.Connection, account: int, row: JobRow) -> None:
    values = account, row.job_id, row.role, row.started_at_ms, stored.encode(row)
    db.execute("INSERT OR REPLACE INTO jobs VALUES (?, ?, ?, ?, ?)", values)


def _book_job(db: sqlite3.Connection, account: int, change: JobRow) -> None:
    existing = _job(db, account, change.job_id)
    _put_job(db, account, _with_booked(existing, change) if existing else change)


def _merge_progress(existing: JobRow, row: JobRow) -> JobRow:
    """Merge a node's row into the stored one. The node knows no amounts, and nothing from before its last restart."""
    charts = existing.charts | {
        name: _join_curves(existing.charts.get(name, ()), later) for name, later in row.charts.items()
    }
    row = replace(row, curve=_join_curves(existing.curve, row.curve), charts=charts)
    progress = row.progress or existing.progress
    return _with_booked(replace(row, progress=progress, metrics=row.metrics or existing.metrics), existing)


def _join_curves(points: tuple[Point, ...], later: tuple[Point, ...]) -> tuple[Point, ...]:
    first = later[0][0] if later else math.inf
    earlier = tuple(point for point in points if point[0] < first)
    return reduce(extended, later, earlier) if earlier else later


def _drop_old_charts(db: sqlite3.Connection, account: int) -> None:
    """Remove the charts, which are most of a row's size, from jobs that have become too old to be listed."""
    query = "SELECT row FROM jobs WHERE account = ? AND role = 'worked' ORDER BY at_ms DESC LIMIT ? OFFSET ?"
    for (raw,) in db.execute(query, (account, JOBS_SHOWN, JOBS_SHOWN_MAX)).fetchall():
        row = _decode_row(raw)
        if row.charts:
            _put_job(db, account, replace(row, charts={}))


def _with_booked(row: JobRow, booked: JobRow) -> JobRow:
    """Add the amounts of `booked` to `row`. Transactions are booked in any order, so an ended contract stays ended."""
    earned = [job.earned_micro_cyx for job in (row, booked) if job.earned_micro_cyx is not None]
    paid_units = [job.paid_units for job in (row, booked) if job.paid_units is not None]
    return replace(
        row,
        status=row.status if booked.status in OPEN_STATUSES else booked.status,
        started_at_ms=min(row.started_at_ms, booked.started_at_ms),
        ended_at_ms=max(row.ended_at_ms or 0, booked.ended_at_ms or 0) or None,
        earned_micro_cyx=sum(earned) if earned else None,
        lost_micro_cyx=row.lost_micro_cyx + booked.lost_micro_cyx,
        units=row.units or booked.units,
        paid_units=max(paid_units, default=None),
    )
