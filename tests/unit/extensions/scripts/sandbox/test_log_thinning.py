"""A long log loses overwritten progress bars, and then its middle, but never its end."""

import re
from bisect import bisect_right
from types import SimpleNamespace

import pytest

from cyxnode.extensions.scripts.sandbox import job_log, log_thinning
from cyxnode.extensions.scripts.sandbox.job_log import JobLog
from cyxnode.extensions.scripts.sandbox.log_thinning import LogThinner
from cyxnode.protocol.limits import scripts as limits
from cyxnode.protocol.log_times import MARK

START = b"\rstart 1\rstart 2\n"


@pytest.fixture
def path(tmp_path, monkeypatch):
    sizes = {"LOG_VERBATIM_BYTES": len(START), "LOG_MAX_BYTES": 10_000, "LOG_SAMPLE_BYTES": 50, "LOG_END_BYTES": 500}
    for name, size in sizes.items():
        monkeypatch.setattr(limits, name, size)
    return tmp_path / "log"


def started(path):
    thinner = LogThinner(JobLog(path))
    thinner.write(START)
    return thinner


@pytest.mark.parametrize("state", [b"\rstep %d", b"step %d\r", b"\n\rstep %d\x1b[A"])
def test_a_bar_keeps_its_latest_state_and_every_line_stays(path, state):
    thinner = started(path)
    for epoch in range(3):
        for step in range(20_000):
            thinner.write(state % step)
        thinner.tick()
        assert b"step 19999" in path.read_bytes()[-30:]
        thinner.write(b"\nepoch %d\r\n" % epoch)
    thinner.close()
    log = path.read_bytes()
    assert log.startswith(START) and log.count(b"epoch") == 3 and len(log) < 500


@pytest.mark.parametrize("lines_per_tick", [7, 300])
def test_a_reader_sees_recent_lines_and_then_the_whole_end(path, lines_per_tick):
    thinner = started(path)
    lines = [b"line %d\n" % number for number in range(420 * lines_per_tick)]
    earlier_log = b""
    for number, line in enumerate(lines, 1):
        thinner.write(line)
        if not number % lines_per_tick:
            thinner.tick()
        if not number % (10 * lines_per_tick):
            log = path.read_bytes()
            assert log.startswith(earlier_log)
            assert log.endswith(line) or len(log) > limits.LOG_MAX_BYTES * 1.5
            earlier_log = log
    thinner.close()
    log = path.read_bytes()
    assert log.endswith(b"".join(lines[-35:])) and b"left out" in log and len(log) <= 2 * limits.LOG_MAX_BYTES


def test_slow_output_loses_nothing_in_a_full_log(path):
    thinner = started(path)
    thinner.write(b"x" * 10_000 + b"\n")
    thinner.tick()
    for number in range(95):
        thinner.write(b"%d\n" % number)
        thinner.tick()
    thinner.close()
    assert path.read_bytes().endswith(b"x\n" + b"".join(b"%d\n" % number for number in range(95)))


def test_the_samples_of_the_longest_job_and_the_ends_of_all_its_starts_fit():
    samples_bytes = limits.TIME_LIMIT_MAX_S / limits.LOG_SAMPLE_S * (limits.LOG_SAMPLE_BYTES + 64)
    assert samples_bytes < limits.LOG_MAX_BYTES / 2 > (limits.RESTARTS_MAX + 2) * limits.LOG_END_BYTES


def test_a_long_log_without_progress_bars_is_what_was_written(path):
    thinner = started(path)
    for line in (b"plain\n", b"windows\r\n", b"last"):
        thinner.write(line)
        thinner.tick()
    thinner.close()
    assert path.read_bytes() == START + b"plain\nwindows\r\nlast"


@pytest.mark.parametrize("line", [b"at %d\n", b"\rbar\rat %d\n"])
def test_output_that_is_stored_late_keeps_its_time(path, monkeypatch, line):
    clock = SimpleNamespace(time=lambda: now_s)
    monkeypatch.setattr(log_thinning, "time", clock)
    monkeypatch.setattr(job_log, "time", clock)
    now_s = 1
    thinner = started(path)
    while now_s < 3_000:
        thinner.write(line % now_s * 2)
        now_s += 1
        thinner.tick()
    thinner.close()
    log = path.read_bytes()
    offsets, seconds = zip(*MARK.iter_unpack(JobLog(path).read_times(0, 10**6)), strict=True)
    lines = list(re.finditer(rb"at (\d+)\n", log))
    assert b"left out" in log and int(lines[-1][1]) == 2_999
    assert all(seconds[bisect_right(offsets, match.start()) - 1] == int(match[1]) for match in lines)
