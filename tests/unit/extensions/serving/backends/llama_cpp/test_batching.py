"""The batching of a response's chunks in the model process."""

from __future__ import annotations

import math
import threading
from dataclasses import replace
from queue import Queue
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cyxnode.extensions.serving.backends.llama_cpp.batching import BatchTimer, ChunkBatcher
from cyxnode.protocol.inference import CallDelta, TokensGenerated, merge_calls
from cyxnode.protocol.limits.conversation import PIECE_INTERVAL_S
from support.harness.patience import HANG_S

OUTPUTS: list[dict[str, Any]] = [
    {},
    {"text": "a"},
    {"reasoning": "b"},
    {"reasoning": "c", "text": "d"},
    {"calls": (CallDelta(0, "", "e"),)},
    {"calls": (CallDelta(1, "f", "g"),)},
    {"calls": (CallDelta(0, "", "h"), CallDelta(1, "", "i"))},
]


def token(position: int, **fields: Any) -> TokensGenerated:
    return replace(TokensGenerated(0, position, (position,), "", False, 5), **fields)


def batches(arrivals: list[tuple[float, TokensGenerated]]) -> list[tuple[float, TokensGenerated]]:
    """Return the chunks that are sent, with their times, if the batcher is flushed whenever it is due."""
    sent = list[tuple[float, TokensGenerated]]()
    now_s = 0.0
    batcher = ChunkBatcher(lambda chunk: sent.append((now_s, chunk)))
    for arrival_s, chunk in [*arrivals, (math.inf, None)]:
        if batcher.due_s < arrival_s:
            now_s = batcher.due_s
            batcher.flush(now_s)
        if chunk is not None:
            now_s = arrival_s
            batcher.add(chunk, now_s)
    return sent


def test_the_first_token_leaves_at_once_and_the_others_on_time_although_the_model_stalls() -> None:
    sent = batches([(0.02 * position, token(position, text=text)) for position, text in enumerate("abcde")])
    assert [(time_s, chunk.text) for time_s, chunk in sent] == [(0, "a"), (0.05, "bc"), (0.1, "de")]


def test_the_first_text_and_the_end_do_not_wait_behind_other_tokens() -> None:
    outputs = [{}, {}, {"text": "a"}, {"text": "b"}, {"last": True, "stop_reason": "end"}]
    sent = batches([(position / 1000, token(position, **fields)) for position, fields in enumerate(outputs)])
    assert [(time_s, chunk.tokens) for time_s, chunk in sent] == [(0, (0,)), (0.002, (1, 2)), (0.004, (3, 4))]
    assert (sent[-1][1].text, sent[-1][1].last, sent[-1][1].stop_reason) == ("b", True, "end")


def test_the_tokens_of_a_slow_model_are_not_held() -> None:
    arrivals = [(0.06 * position, token(position, text="a")) for position in range(5)]
    assert batches(arrivals) == [(time_s, replace(chunk, is_batched=True)) for time_s, chunk in arrivals]


@pytest.mark.parametrize("fields", [{"tokens": ()}, {"logprobs": (((b"a", 0),),)}])
def test_chunks_without_token_ids_or_with_logprobs_pass_unchanged(fields: dict[str, Any]) -> None:
    arrivals = [(position / 1000, token(position, text="a", **fields)) for position in range(5)]
    assert batches(arrivals) == arrivals


@given(st.lists(st.tuples(st.integers(0, 70), st.sampled_from(OUTPUTS)), max_size=30))
def test_batches_hold_the_same_output_in_order_and_no_token_is_late(steps: list[tuple[int, dict[str, Any]]]) -> None:
    arrivals = list[tuple[float, TokensGenerated]]()
    now_s = 0.0
    for position, (delay_ms, fields) in enumerate(steps):
        now_s += delay_ms / 1000
        arrivals.append((now_s, token(position, **fields)))
    position = 0
    for sent_s, batch in batches(arrivals):
        assert batch.position == position and batch.tokens == tuple(range(position, position + len(batch.tokens)))
        times_s, parts = zip(*arrivals[position : position + len(batch.tokens)], strict=True)
        assert times_s[-1] <= sent_s <= times_s[0] + PIECE_INTERVAL_S
        assert batch.text == "".join(part.text for part in parts)
        assert batch.reasoning == "".join(part.reasoning for part in parts)
        assert merge_calls(batch.calls) == merge_calls(call for part in parts for call in part.calls)
        assert len(parts) == 1 or bool(batch.text) + bool(batch.reasoning) + bool(batch.calls) <= 1
        position += len(batch.tokens)
    assert position == len(arrivals)


def test_the_timer_sends_what_a_stalled_model_holds_and_a_failed_one_leaves_nothing_behind() -> None:
    now_s = 0.0
    sent = Queue[TokensGenerated]()
    timer = BatchTimer(lambda: now_s)
    threading.Thread(target=timer.run, daemon=True).start()
    with pytest.raises(RuntimeError), timer.batching(sent.put) as emit:
        for position, text in enumerate("abc"):
            emit(token(position, text=text))
        assert sent.get_nowait().text == "a" and sent.empty()
        now_s = PIECE_INTERVAL_S
        assert sent.get(timeout=HANG_S).text == "bc"
        emit(token(3, text="d"))
        assert sent.empty()
        raise RuntimeError
    assert sent.get_nowait().text == "d"
