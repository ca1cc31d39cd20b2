"""A response ends before a stop sequence, however it is split into chunks."""

from __future__ import annotations

import trio
from hypothesis import given
from hypothesis import strategies as st

from cyxnode.gateway.routing.response_stream import ResponseStream

LETTERS = st.text("ab", max_size=12)


@given(st.lists(LETTERS, max_size=8), st.lists(st.text("ab", min_size=1, max_size=4), max_size=3))
def test_stop_sequences_are_found_across_chunk_boundaries(pieces: list[str], stop: list[str]) -> None:
    emitted_pieces: list[str] = []
    response_stream = ResponseStream(tuple(stop), emitted_pieces.append)
    text = "".join(pieces)

    async def speak() -> None:
        for piece in pieces:
            response_stream.take(piece)
        response_stream.finish()

    trio.run(speak)
    found = [(place + len(word), place) for word in stop if (place := text.find(word)) >= 0]
    _, first = min(found, default=(0, len(text)))
    assert "".join(emitted_pieces) == response_stream.emitted_text == text[:first]
    assert bool(response_stream.stop_sequence) == response_stream.stop_requested.is_set() == (first < len(text))
