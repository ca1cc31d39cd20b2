"""Sleep locks and the preparation for sleep, on a private message bus."""

import shutil

import pytest
import structlog
import trio

from cyxnode.node.sleep import inhibitor
from cyxnode.node.sleep.inhibitor import SleepInhibitor
from cyxnode.node.sleep.watcher import follow_sleep
from support.harness.patience import HANG_S
from support.programs.private_bus import open_private_bus

needs_bus = pytest.mark.skipif(not shutil.which("dbus-daemon"), reason="dbus-daemon is not installed")
ALL_LOCKS = ("block sleep", "block idle", "gnome 4")


@pytest.fixture
def quick_inhibitor(monkeypatch):
    monkeypatch.setattr(inhibitor, "WORK_POLL_S", 0.01)
    monkeypatch.setattr(inhibitor, "RETRY_S", 0.02)
    monkeypatch.setattr(inhibitor, "CHECK_TIMEOUT_S", HANG_S)


def inhibitor_of(jobs):
    async def has_work():
        return bool(jobs)

    return SleepInhibitor("a test", has_work)


@needs_bus
async def test_sleep_is_blocked_without_a_gap_while_there_is_work(tmp_path, monkeypatch, quick_inhibitor):
    jobs = ["a job"]
    async with open_private_bus(tmp_path, monkeypatch) as manager, trio.open_nursery() as nursery:
        nursery.start_soon(inhibitor_of(jobs).run)
        await manager.until_locks(*ALL_LOCKS)
        await manager.until(lambda: len(manager.requests) > 9 or set(manager.locks) != set(ALL_LOCKS))
        assert set(manager.locks) == set(ALL_LOCKS)
        jobs.clear()
        await manager.until_locks()
        nursery.cancel_scope.cancel()


@needs_bus
@pytest.mark.parametrize("at_start", [True, False])
async def test_a_refusal_is_reported_once_and_retried(tmp_path, monkeypatch, quick_inhibitor, at_start):
    async with open_private_bus(tmp_path, monkeypatch) as manager, trio.open_nursery() as nursery:
        sleep_inhibitor = inhibitor_of(["a job"])
        manager.refused = {"block sleep"} if at_start else set()
        warnings = [await sleep_inhibitor.check_permission()]
        manager.refused = {"block sleep"}
        with structlog.testing.capture_logs() as logs:
            nursery.start_soon(sleep_inhibitor.run)
            await manager.until(lambda: manager.requests.count("block sleep") > 3)
        await manager.until_locks("block idle", "gnome 4")
        (warning,) = filter(None, warnings + [line["event"] for line in logs if line["log_level"] == "warning"])
        assert "sudo tee /etc/polkit-1/rules.d/" in warning
        manager.refused = set()
        await manager.until_locks(*ALL_LOCKS)
        nursery.cancel_scope.cancel()


@needs_bus
async def test_each_sleep_waits_for_the_preparation(tmp_path, monkeypatch):
    events = []

    async def prepare():
        await trio.testing.wait_all_tasks_blocked()
        events.append(list(manager.locks))

    async with open_private_bus(tmp_path, monkeypatch) as manager, trio.open_nursery() as nursery:
        nursery.start_soon(follow_sleep, prepare, lambda: events.append("awake"))
        await manager.until_locks("delay sleep")
        for _ in range(2):
            await manager.announce_sleep(True)
            await manager.until_locks()
            assert events[-1] == ["delay sleep"]
            await manager.announce_sleep(False)
            await manager.until_locks("delay sleep")
        assert events == [["delay sleep"], "awake"] * 2
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("address", ["unix:path=/nonexistent", "nonsense", "launchd:env=BUS"])
async def test_without_a_bus_nothing_fails_or_warns(autojump_clock, monkeypatch, address):
    monkeypatch.setenv("DBUS_SYSTEM_BUS_ADDRESS", address)
    monkeypatch.delenv("DBUS_SESSION_BUS_ADDRESS")
    sleep_inhibitor = inhibitor_of(["a job"])
    assert await sleep_inhibitor.check_permission() == ""
    with structlog.testing.capture_logs() as logs, trio.move_on_after(200):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(sleep_inhibitor.run)
            nursery.start_soon(follow_sleep, pytest.fail, pytest.fail)
    assert not [line for line in logs if line["log_level"] != "debug"]
