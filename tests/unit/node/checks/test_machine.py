"""The doctor's questions to a machine, each with its failure provoked; and that none hides another."""

from __future__ import annotations

import shlex
import socket
import sys
import time
from collections.abc import Sequence
from importlib import metadata
from pathlib import Path

import pytest
import trio

from cyxnode.client.profile import save_key
from cyxnode.ledger.journal import LevelJournal
from cyxnode.node.checks import machine
from cyxnode.node.checks.checkup import Check, CheckResult, Level, in_thread, run_checks, success
from cyxnode.node.checks.limits import DISK_FREE_MIN_BYTES, DISK_FREE_WANTED_BYTES
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.errors import ChainUnreachable, LocalError
from support.harness.databases import needs_plyvel

OK = Level.OK
WARNING = Level.WARNING
FAILURE = Level.FAILURE


def levels(found: Sequence[CheckResult]) -> list[Level]:
    """How bad; whatever is not OK has a fix of one line."""
    for one in found:
        assert bool(one.fix) == (one.level is not OK)
        assert one.text and "\n" not in one.text + one.fix
    return [one.level for one in found]


# the frame


async def test_no_check_hides_another(autojump_clock: object) -> None:
    async def lingers() -> list[CheckResult]:
        await trio.sleep_forever()

    async def refuses() -> list[CheckResult]:
        raise LocalError("is broken", field="thing", fix="mend it")

    async def unreachable() -> list[CheckResult]:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_raise, ChainUnreachable("nobody answers"))
        return []

    async def surprised() -> list[CheckResult]:
        raise KeyError("a defect")

    async def well() -> list[CheckResult]:
        return [success("a"), success("b")]

    functions = {"lingers": lingers, "refuses": refuses, "away": unreachable, "surprised": surprised, "well": well}
    found = await run_checks([Check(name, ask) for name, ask in functions.items()])
    assert [name for name, _ in found] == ["lingers", "refuses", "away", "surprised", "well", "well"]
    assert levels([one for _, one in found]) == [FAILURE] * 4 + [OK] * 2
    assert "timed out after 60 s" in found[0][1].text
    assert found[1][1] == CheckResult(FAILURE, "thing: is broken", "mend it")
    assert found[2][1].text == "nobody answers"
    assert found[2][1].fix.startswith("join a network with"), "a new installation has no chain of its own to start"


async def _raise(error: Exception) -> None:
    raise error


async def test_a_check_that_blocks_is_left_behind() -> None:
    def blocks() -> list[CheckResult]:
        time.sleep(0.3)
        return [success("too late")]

    async def well() -> list[CheckResult]:
        return [success("quick")]

    found = await run_checks([Check("blocks", in_thread(blocks), 0.05), Check("well", well)])
    assert [one.level for _, one in found] == [FAILURE, OK]


# Python and packages


def test_an_old_python() -> None:
    assert levels(machine.check_python((3, 10, 9))) == [FAILURE]
    assert levels(machine.check_python()) == [OK]


def installed(name: str) -> str:
    versions = {"alpha": "1.5", "beta": "3.0+cpu"}
    if name not in versions:
        raise metadata.PackageNotFoundError(name)
    return versions[name]


def packages(*required: str, pins: str = "", folder: Path) -> Sequence[CheckResult]:
    (folder / "constraints.txt").write_text(pins)
    return machine.check_packages(required, installed, folder / "constraints.txt")


def test_packages_that_are_missing_do_not_fit_or_are_not_the_tested_ones(tmp_path: Path) -> None:
    assert levels(packages("alpha>=1", "beta>=3", folder=tmp_path)) == [OK]
    assert levels(packages("alpha>=1", "beta>=3", pins="# tested\nalpha==1.5\nbeta==3.0\n", folder=tmp_path)) == [OK]
    found = packages("alpha>=2", "gamma", "beta", 'delta; extra == "dev"', pins="Beta==3.1\n", folder=tmp_path)
    assert levels(found) == [FAILURE, FAILURE, WARNING]
    pip = f"{shlex.quote(sys.executable)} -m pip install"
    assert [one.fix for one in found] == [f"{pip} 'alpha>=2'", f"{pip} gamma", f"{pip} beta==3.1"]
    for name in "libp2p", "torch":
        assert packages(name, folder=tmp_path)[0].fix.endswith(" -m cyxnode.install --exact")


def test_a_package_of_an_extra_is_named_only_if_it_is_installed_outside_its_bounds(tmp_path: Path) -> None:
    harmless = ("gamma>=1; extra == 'data'", "beta>=3; extra == 'data'", "beta>=4; extra == 'dev'")
    (result,) = packages("alpha>=2; extra == 'data'", *harmless, folder=tmp_path)
    assert result.text == "alpha 1.5 is not a supported version: the extra data needs >=2"
    assert result.level is WARNING and result.fix.endswith("--extras data")


def test_the_packages_here_fit() -> None:
    assert levels(machine.check_packages()) == [OK]


# disk, journal, key


def test_a_disk_that_is_full_or_nearly(tmp_path: Path) -> None:
    home = tmp_path / "not" / "there" / "yet"
    assert levels(machine.check_disk(home, lambda path: DISK_FREE_MIN_BYTES - 1)) == [FAILURE]
    assert levels(machine.check_disk(home, lambda path: DISK_FREE_WANTED_BYTES - 1)) == [WARNING]
    (found,) = machine.check_disk(home, lambda path: DISK_FREE_WANTED_BYTES)
    assert levels([found]) == [OK] and str(tmp_path) in found.text


@needs_plyvel
def test_a_journal_that_is_damaged_in_use_or_still_to_come(tmp_path: Path) -> None:
    assert levels(machine.check_journal(tmp_path)) == [OK]
    assert not (tmp_path / "journal").exists()
    journal = LevelJournal(tmp_path / "journal")
    journal.put(b"a", b"1")
    (found,) = machine.check_journal(tmp_path)
    assert levels([found]) == [OK] and "in use" in found.text
    journal.close()
    assert levels(machine.check_journal(tmp_path)) == [OK]
    (tmp_path / "journal" / "CURRENT").write_text("nonsense\n")
    (found,) = machine.check_journal(tmp_path)
    assert levels([found]) == [FAILURE] and "mv " in found.fix


async def test_a_key_that_others_may_read(tmp_path: Path) -> None:
    path = tmp_path / "key.json"
    assert levels(machine.check_key(path)) == [OK]
    save_key(path, KeyPair(bytes(32)))
    assert levels(machine.check_key(path)) == [OK]
    path.chmod(0o644)
    ((_, found),) = await run_checks([Check("key", in_thread(lambda: machine.check_key(path)))])
    assert levels([found]) == [FAILURE] and "chmod 600" in found.fix


# sandbox


def test_a_sandbox_that_does_not_work() -> None:
    def none(sandbox: str) -> None:
        raise LocalError("bwrap is not installed", field="sandbox", fix="x")

    assert levels(machine.check_sandbox(none, lambda: False)) == [WARNING, WARNING]
    for landlocked, message in (lambda: 1, "only Landlock"), (lambda: 0, "this node's key"):
        assert message in machine.check_sandbox(none, lambda: True, landlocked)[0].text
    assert levels(machine.check_sandbox(lambda sandbox: sandbox, lambda: True)) == [OK, OK]


@pytest.mark.slow
def test_seccomp_is_tried_in_a_child() -> None:
    assert machine.seccomp_works()
    open(__file__).close()  # this process is not confined


# the port


def test_a_port_that_is_taken_and_one_that_changes() -> None:
    with socket.socket() as owner:
        owner.bind(("127.0.0.1", 0))
        owner.listen()
        port = owner.getsockname()[1]
        assert levels(machine.check_port("127.0.0.1", port))[0] is WARNING
    assert levels(machine.check_port("127.0.0.1", port))[0] is OK
    assert levels(machine.check_port("127.0.0.1", 0))[0] is WARNING


@pytest.mark.parametrize(
    ("host", "own", "level", "word"),
    [
        ("127.0.0.1", [], WARNING, "loopback"),
        ("192.168.1.5", [], WARNING, "private"),
        ("8.8.8.8", [], OK, "public"),
        ("0.0.0.0", ["127.0.0.1", "fe80::1%eth0"], WARNING, "loopback"),
        ("0.0.0.0", ["127.0.0.1", "10.0.0.2"], WARNING, "private"),
        ("::", ["::1", "2600:1901::5", "aa:bb:cc:dd:ee:ff"], OK, "public"),
    ],
)
def test_who_can_dial_an_address(host: str, own: list[str], level: Level, word: str) -> None:
    found = machine.check_port(host, 0, lambda: own)[1]
    assert levels([found]) == [level] and word in found.text
