"""A response ends before a stop sequence, however it is split into chunks."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.inference import InferTask
from cyxnode.protocol.language_model import check_task
from cyxnode.protocol.stop_sequences import StopFilter


@given(st.lists(st.text("aé", max_size=12), max_size=8), st.lists(st.text("aé", min_size=1, max_size=4), max_size=3))
def test_stop_sequences_are_found_across_chunk_boundaries(pieces, stop):
    stop_filter = StopFilter(InferTask(prompts=("a",), stop=tuple(stop)))
    passed = "".join(map(stop_filter.feed, pieces)) + stop_filter.feed("", last=True)
    text = "".join(pieces)
    found = [(start + len(sequence), start, sequence) for sequence in stop if (start := text.find(sequence)) >= 0]
    _, first, sequence = min(found, default=(0, len(text), ""))
    assert (passed, stop_filter.match) == (text[:first], sequence)


@pytest.mark.parametrize(
    ("text", "plain", "expected"),
    [
        ("<think>\nSTOP, a </ b.\n</think>\n\nHi STOP!", False, "<think>\nSTOP, a </ b.\n</think>\n\nHi "),
        (" <think>a</think>\n\nHi\n\nthere", False, " <think>a</think>\n\nHi"),
        ("<think>STOP </th", False, "<think>STOP </th"),
        ("Write <think>STOP</think>", False, "Write <think>"),
        (" <thi", False, " <thi"),
        ("Hi STO", False, "Hi STO"),
        ("<think>STOP</think>", True, "<think>"),
    ],
)
def test_only_the_answer_is_searched(text, plain, expected):
    for size in range(1, len(text) + 1):
        stop_filter = StopFilter(InferTask(prompts=("a",), plain=plain, stop=("STOP", "\n\n")))
        passed = [stop_filter.feed(text[start : start + size]) for start in range(0, len(text), size)]
        assert "".join(passed) + stop_filter.feed("", last=True) == expected


@pytest.mark.parametrize("stop", [("",), ("a" * 257,), ("a",) * 65, ("\ud800",)])
def test_invalid_stop_sequences_are_refused(stop):
    with pytest.raises(LocalError) as caught:
        check_task(InferTask(prompts=("a",), stop=stop))
    assert caught.value.field.startswith("task.stop")
