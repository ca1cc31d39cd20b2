"""What the programs of one identity know of each other."""

from __future__ import annotations

from cyxnode.client.programs import ProgramFiles, tell_follower
from cyxnode.client.world import SystemClock
from cyxnode.p2p.store.store import file_store
from cyxnode.protocol.ports.programs import FundsReservation

FOREVER_MS = 2**62


def store_of(programs):
    programs.collect_stores()
    return file_store(programs.store_folder(programs.slot), 2**30, SystemClock(), programs.other_stores)


def test_one_program_at_a_time_follows_a_job(tmp_path):
    with ProgramFiles(tmp_path).joined() as first:
        with ProgramFiles(tmp_path).joined() as second:
            assert second.follow(7) and not first.follow(7) and first.follow(8)
            assert first.follows_elsewhere(7) and not second.follows_elsewhere(7)
            tell_follower(tmp_path, 7)
        assert not first.follows_elsewhere(7) and first.follow(7)
    assert not list((tmp_path / "run").glob("job-*"))


def test_reservations_add_up_and_end_with_their_program(tmp_path):
    with ProgramFiles(tmp_path).joined() as first:
        assert first.reserve(FundsReservation(100, 1)) == (100, 1)
        with ProgramFiles(tmp_path).joined() as second:
            assert second.reserve(FundsReservation(30, 2)) == (130, 3)
            (second.folder / "program-2.reserved").write_text("40 2")
            assert first.reserve(FundsReservation(5, 0)) == (45, 2)
        assert first.reserve(FundsReservation(5, 0)) == (5, 0)
        with ProgramFiles(tmp_path).joined():
            assert first.reserve(FundsReservation(5, 0)) == (5, 0)


async def test_a_program_finds_the_data_of_a_job_that_another_has_placed(tmp_path):
    with ProgramFiles(tmp_path).joined() as first:
        own = store_of(first)
        with ProgramFiles(tmp_path).joined() as second:
            other = store_of(second)
            while_up, later = [await other.put(data, until_ms=FOREVER_MS) for data in (b"while it runs", b"later")]
            assert await own.read(while_up) == b"while it runs"
            other.drop(while_up)
            assert await own.read(while_up) == b"while it runs"
    with ProgramFiles(tmp_path).joined() as next_day:
        assert await store_of(next_day).read(later) == b"later"
        assert not next_day.other_stores()
