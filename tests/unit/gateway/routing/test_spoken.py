"""An answer ends before a stop word, however it is cut into pieces."""

from __future__ import annotations

import trio
from hypothesis import given
from hypothesis import strategies as st

from cyxnode.gateway.routing.response_stream import ResponseStream

LETTERS = st.text("ab", max_size=12)


@given(st.lists(LETTERS, max_size=8), st.lists(st.text("ab", min_size=1, max_size=4), max_size=3))
def test_pieces_make_no_difference(pieces: list[str], stop: list[str]) -> None:
    heard: list[str] = []
    spoken, text = ResponseStream(tuple(stop), heard.append), "".join(pieces)

    async def speak() -> None:
        for piece in pieces:
            spoken.take(piece)
        spoken.finish()

    trio.run(speak)
    found = [(place + len(word), place) for word in stop if (place := text.find(word)) >= 0]
    _, first = min(found, default=(0, len(text)))
    assert "".join(heard) == spoken.emitted_text == text[:first]
    assert bool(spoken.stop_sequence) == spoken.stop_requested.is_set() == (first < len(text))
