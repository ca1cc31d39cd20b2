"""Each line of a log gets the time at which it was begun, wherever the pieces end."""

from types import SimpleNamespace

import pytest

from cyxnode.extensions.scripts.buyer.screen import Screen
from cyxnode.extensions.scripts.buyer.terminal import OutputFilter
from cyxnode.extensions.scripts.buyer.timestamps import Timestamps
from cyxnode.protocol.log_times import MARK

T1, T2, T3 = (f"1970-01-01T00:00:0{second}Z " for second in (1, 2, 3))


async def stamped(tmp_path, log, marks, piece_bytes=1_000):
    script = SimpleNamespace(log=tmp_path / "log", log_times=tmp_path / "times")
    script.log_times.write_bytes(b"".join(MARK.pack(*mark) for mark in marks))
    times = Timestamps()
    await times.update(None, script)
    output_filter = OutputFilter()
    offsets = range(0, len(log), piece_bytes)
    return "".join(times.text(output_filter, offset, log[offset : offset + piece_bytes]) for offset in offsets)


async def by_seconds(tmp_path, parts, piece_bytes=1_000):
    marks = [(len(b"".join(parts[:index])), index + 1) for index in range(len(parts))]
    return await stamped(tmp_path, b"".join(parts), marks, piece_bytes)


@pytest.mark.parametrize("piece_bytes", [1, 3, 1_000])
@pytest.mark.parametrize(
    ("parts", "text"),
    [
        ([b"a\nb\n", b"c\n"], f"{T1}a\n{T1}b\n{T2}c\n"),
        ([b"loading", b" done\nnext", b"\n\n"], f"{T1}loading done\n{T2}next\n{T3}\n"),
        ([b"a\r\n", b"b\r\n"], f"{T1}a\r\n{T2}b\r\n"),
        ([b"\xc3", b"\xa9\n\x1b]0;ti", b"tle\x07b\n"], f"{T2}\xe9\n{T3}b\n"),
        ([b"a\n\x1b[0m", b"b\n"], f"{T1}a\n\x1b[0m{T2}b\n"),
    ],
)
async def test_a_line_has_the_time_of_its_first_character(tmp_path, parts, text, piece_bytes):
    assert await by_seconds(tmp_path, parts, piece_bytes) == text


async def test_a_time_does_not_take_the_colour_of_its_line(tmp_path):
    assert await by_seconds(tmp_path, [b"\x1b[31merror\x1b[0m\n"]) == f"{T1}\x1b[31merror\x1b[0m\n"


@pytest.mark.parametrize("state", [b"\rstep %d", b"step %d\r", b"\r\x1b[2Kstep %d", b"\r\x1b[0m\x1b[2Kstep %d"])
async def test_a_progress_bar_shows_the_time_of_its_last_state(tmp_path, state):
    text = await by_seconds(tmp_path, [state % step for step in (1, 2, 3)])
    assert Screen(text).lines() == [f"{T3}step 3"]


async def test_lines_before_the_first_mark_have_no_time_and_marks_in_disorder_lose_no_text(tmp_path):
    assert await stamped(tmp_path, b"a\nb\nc\n", [(4, 1), (2, 2), (99, 3)]) == f"a\nb\n{T2}c\n"
