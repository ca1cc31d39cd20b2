"""The earnings record equals what the real program did to balances and stakes, whenever and by whomever it is read."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from datetime import date, timedelta
from random import Random

import pytest
import trio

from cyxnode.ledger.local.history import TransactionHistory
from cyxnode.ledger.server.direct import DirectRpc
from cyxnode.node.status.earnings import EarningsSync
from cyxnode.node.status.record import Booking, EarningsRecord
from cyxnode.node.status.status import JobRow
from cyxnode.protocol.contract import instructions as ix
from cyxnode.protocol.contract.statements import FLOAT32
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.pool_ids import model_pool
from cyxnode.protocol.units import base58
from support.chain.ledger_town import BUYER, KEYS, TERMS, WORKER, Town
from support.chain.ledger_world import CYX, founded

JURORS = KEYS[2:]
PRICE = 10 * CYX
FEE = TERMS.fee


class Market:
    """A local chain with a buyer, a worker and seven jurors, each with a record."""

    async def open(self, folder, history=None):
        self.cluster = await founded()
        self.folder = folder
        self.number = 0
        if history:
            # This imitates a public endpoint, which has no archive.
            self.cluster._history._recent = TransactionHistory(history)
            self.cluster._history._archive_if_needed = lambda *_: None
        self.rpc = DirectRpc(self.cluster)
        self.town = await Town.open(self.cluster, self.rpc)
        self.ledgers = dict(zip(KEYS, self.town.ledgers, strict=True))
        return self

    async def start(self, **terms):
        """Start a contract of ten units at 1 CYX each."""
        self.number += 1
        self.cluster.advance(self.cluster.unix_s + 1)
        return await self.town.start(self.number, **{"price": PRICE, "work_price": PRICE, "instalment": 10, **terms})

    async def job(self, **terms):
        """Run a job that is paid by one unverified claim."""
        job = (await self.start(min_jury=0, fee=0, **terms)).job
        await self.town.worker.submit(ix.Claim(job, 1, 10, b"d" * 32), ix.Close(job))

    def sync(self, key):
        """Synchronise the record as a newly started process would."""
        (folder := self.folder / key.node_id.hex()).mkdir(exist_ok=True)
        return EarningsSync(EarningsRecord(folder), self.ledgers[key], self.rpc, key.node_id)

    async def earnings(self, key):
        await (sync := self.sync(key)).update()
        return sync.record.earnings(await sync.account(), date.fromtimestamp(self.cluster.unix_s))

    async def row(self, key, job):
        await (sync := self.sync(key)).update()
        rows = sync.record.jobs(await sync.account(), "worked" if key is WORKER else "judged", 10)
        return next(one for one in rows if one.job_id == base58(job))

    async def total_funds(self, key):
        purse = await self.ledgers[key].purse(key.node_id)
        return purse.balance + purse.stake


@pytest.fixture(autouse=True)
def _no_lag(monkeypatch):
    monkeypatch.setattr("cyxnode.node.status.earnings.HISTORY_LAG_S", -(10**9))  # the chain's clock is not this one's


async def test_earnings_less_losses_and_excess_fees_equal_the_change_on_the_chain(tmp_path):
    market = await Market().open(tmp_path)
    town = market.town
    before = {key: await market.total_funds(key) for key in KEYS}
    lamports = (await town.worker.wallet(WORKER.node_id)).lamports
    fees = (await market.earnings(WORKER)).lifetime.fee_lamports
    job = (await market.start(instalment=3)).job
    deposit = 4 * FEE + CYX
    signers = await town.judge(await town.claim(job, 3))
    row = await market.row(WORKER, job)
    assert (row.status, row.paid_units, row.units, row.earned_micro_cyx) == ("running", 3, 10, 2_700_000)
    await town.claim(job, 3)  # which the next one replaces
    signers += await town.judge(await town.claim(job, 3))
    await town.claim(job, 3)
    await town.worker.submit(ix.Close(job))
    row = await market.row(WORKER, job)
    assert (row.status, row.paid_units, row.lost_micro_cyx) == ("paid", 6, 2 * deposit)
    assert row.earned_micro_cyx == 5_400_000 - 2 * deposit

    small = (await market.start(price=FEE, work_price=FEE)).job  # its worker pays the jurors
    await town.judge(await town.claim(small, 10))
    unpaid = (await market.start()).job
    await town.worker.submit(ix.Close(unpaid))
    assert (await market.row(WORKER, unpaid)).status == "not paid"

    found = {key: await market.earnings(key) for key in (WORKER, *JURORS)}  # the jurors were down meanwhile
    for key, earnings in found.items():
        sums = earnings.lifetime
        excess_fees = 3 * FEE + FEE // 100 if key is WORKER else 0  # They are among its shares, and are no penalty.
        assert sums.earned_micro_cyx - sums.lost_micro_cyx - excess_fees == await market.total_funds(key) - before[key]
        assert earnings.complete and not earnings.caveat
    worker = found[WORKER].lifetime
    assert (worker.work_micro_cyx, worker.shares_micro_cyx) == (5_400_000, 600_000 + 4 * FEE + FEE // 100)
    assert worker.lost_micro_cyx == worker.slashed_micro_cyx == 2 * deposit
    left = (await town.worker.wallet(WORKER.node_id)).lamports
    assert worker.fee_lamports - fees == lamports - left > 0 and worker.refund_lamports == 0
    assert sum(found[key].lifetime.judging_micro_cyx for key in JURORS) == 3 * 4 * FEE
    twice = next(key for key in JURORS if signers.count(key.node_id) == 2)
    assert (await market.row(twice, job)).earned_micro_cyx == 2 * FEE
    assert (await market.earnings(BUYER)).lifetime.earned_micro_cyx == 0


async def test_conversations_and_completions_count_as_inference(tmp_path):
    market = await Market().open(tmp_path)
    contract = await market.start(instalment=0, pool=FLOAT32)
    for units in (2, 4):
        await market.town.accept(contract, units)
    await market.job(pool=model_pool(b"m" * 32))
    sums = (await market.earnings(WORKER)).lifetime
    row = await market.row(WORKER, contract.job)
    assert (sums.work_micro_cyx, sums.inference_micro_cyx) == (0, 3_600_000 + 9 * CYX)
    assert (row.status, row.earned_micro_cyx) == ("paid", 3_600_000)


def test_a_restarted_node_keeps_what_the_chain_has_said_of_its_job(tmp_path):
    record = EarningsRecord(tmp_path)
    account = record.account((b"genesis", b"program"), b"owner")
    record.queue(account, b"address", [("first", 1, 1), ("last", 2, 2)])
    job_row = JobRow(job_id="job", role="worked", status="running", progress=0.5)
    for name, status, paid_units in (("last", "paid", 8), ("first", "running", 4)):
        booked = JobRow(job_id="job", role="worked", status=status, earned_micro_cyx=7, paid_units=paid_units)
        record.book(account, [Booking(name, 1, {}, [booked])])
        record.put_jobs(account, [job_row])
    (row,) = record.jobs(account, "worked", 9)
    assert (row.status, row.earned_micro_cyx, row.paid_units, row.progress) == ("paid", 14, 8, 0.5)


def test_charts_continue_after_a_restart_and_go_when_their_job_cannot_be_listed(tmp_path, monkeypatch):
    monkeypatch.setattr("cyxnode.node.status.record.JOBS_SHOWN_MAX", 2)
    record = EarningsRecord(tmp_path)
    account = record.account((b"genesis", b"program"), b"owner")
    for job, step in ((1, 1), (2, 1), (2, 5), (3, 1)):
        row = JobRow(job_id=str(job), role="worked", started_at_ms=job, charts={"accuracy": ((step, 0.5, None),)})
        record.put_jobs(account, [row])
    steps = [[point[0] for point in row.charts.get("accuracy", ())] for row in record.jobs(account, "worked", 9)]
    assert steps == [[1], [1, 5], []]


async def test_a_payment_counts_once_on_its_day_whoever_reads_it_and_deposits_do_not_count(tmp_path):
    market = await Market().open(tmp_path)
    await market.job()
    market.cluster.advance(market.cluster.unix_s + 2 * 86_400)
    await market.job()
    await market.town.worker.submit(ix.Withdraw(5 * CYX, 0), ix.Stake(-CYX), ix.Deposit(2 * CYX, 0))
    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(market.sync(WORKER).update)
    earnings = await market.earnings(WORKER)
    assert [day.amounts.earned_micro_cyx for day in earnings.days[-3:]] == [9 * CYX, 0, 9 * CYX]
    assert (earnings.today.earned_micro_cyx, earnings.lifetime.earned_micro_cyx) == (9 * CYX, 18 * CYX)
    assert earnings.complete


async def test_what_the_chain_has_forgotten_stays_recorded_or_is_recovered_without_a_date(tmp_path):
    market = await Market().open(tmp_path, history=3)
    await market.job()
    await market.earnings(WORKER)
    for _ in range(3):
        await market.job()
    earnings = await market.earnings(WORKER)
    assert (earnings.lifetime.work_micro_cyx, earnings.lifetime.undated_micro_cyx) == (18 * CYX, 18 * CYX)
    assert earnings.lifetime.earned_micro_cyx == 36 * CYX
    assert not earnings.complete and "cannot be recovered" in earnings.caveat


async def test_an_idle_node_reads_only_its_escrow_account(tmp_path, monkeypatch):
    market = await Market().open(tmp_path)
    sync = market.sync(WORKER)
    await sync.update()
    await sync.update()
    with monkeypatch.context() as patch:
        patch.delattr(DirectRpc, "signatures")
        await sync.update()
    await market.job()
    await sync.update()
    assert (await sync.earnings()).lifetime.earned_micro_cyx == 9 * CYX


def test_old_jobs_and_transactions_are_pruned_and_their_sums_stay(tmp_path, monkeypatch):
    monkeypatch.setattr("cyxnode.node.status.record.JOBS_KEPT", 100)
    record = EarningsRecord(tmp_path)
    day_s = 1_800_000_000
    account = record.account((b"genesis", b"program"), b"owner")
    listed = [(f"tx{n}", n, day_s + 86_400 * (n % 2)) for n in range(1_000)]
    record.queue(account, b"address", listed)
    bookings = [
        Booking(name, at_s, {"work": 100, "moved": 100}, [JobRow(job_id=name, role="worked", started_at_ms=slot)])
        for name, slot, at_s in listed
    ]
    record.book(account, bookings)
    record.reconcile(account, 100_000, 0)
    record.queue(account, b"address", listed)  # from a process that listed them before they were forgotten
    record.book(account, bookings)
    earnings = record.earnings(account, date.fromtimestamp(day_s) + timedelta(1))
    assert (earnings.lifetime.earned_micro_cyx, earnings.today.earned_micro_cyx) == (100_000, 50_000)
    with closing(sqlite3.connect(record.path)) as db:
        assert [db.execute(f"SELECT count(*) FROM {one}").fetchone()[0] for one in ("jobs", "transactions")] == [100, 1]


def test_a_damaged_or_newer_record_is_an_error_and_never_zero(tmp_path):
    record = EarningsRecord(tmp_path)
    account = record.account((b"genesis", b"program"), b"owner")
    with closing(sqlite3.connect(record.path)) as db:
        db.execute("PRAGMA user_version = 2")
    with pytest.raises(LocalError, match="format version 2"):
        record.earnings(account)
    record.path.write_bytes(b"x" * 4_096)
    with pytest.raises(LocalError, match="is damaged"):
        record.latest()


@pytest.mark.parametrize("seed", range(4))
def test_a_renewal_counts_once_although_only_the_node_knows_its_fee(tmp_path, seed):
    random = Random(seed)
    record = EarningsRecord(tmp_path)
    account = record.account((b"genesis", b"program"), b"owner")
    renewals = [(f"tx{number}", number // 2, 1) for number in range(16)]
    fees = {signature: 5 for signature, _, _ in renewals}
    addresses = b"purse", b"owner"
    listings = [(random.choice(addresses), renewals[:count], random.choice([fees, fees, {}])) for count in range(16)]
    record.queue(account, b"purse", [])
    record.queue(account, b"owner", [])
    for listing in (*listings, *((address, renewals, {}) for address in addresses)):
        record.queue(account, *listing)
        record.book(account, [Booking(entry[0], 1, {"fee_lamports": 5}) for entry in record.queued(account, 50)])
        record.reconcile(account, 0, 1)
    assert record.earnings(account).lifetime.fee_lamports == 16 * 5
