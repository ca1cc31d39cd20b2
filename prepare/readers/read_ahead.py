"""Tokenizes the next conversations on all cores while Python works on the current ones.

The tokenizer takes over a third of a conversation's time, and needs no GIL. It is given the text that each record will
probably have. A record that turns out to have another text is tokenized when its turn comes, so no result changes.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from ...protocol.errors import LocalError
from .chat_forms import ChatTranscript, ConversationError
from .chat_rendering import ChatRenderer
from .record import ChatRecord

_BATCH_RECORDS = 128
_BATCH_CHARS = 1 << 19


def tokenized_ahead(
    records: Iterator[ChatRecord], renderer: ChatRenderer, parse: Callable[[ChatRecord], ChatTranscript]
) -> Iterator[ChatRecord]:
    """Yield the records. The reader's error is raised after the records above it, whose own errors come first."""
    errors = list[LocalError]()
    batches = deque[tuple[list[ChatRecord], Callable[[], None]]]()
    with ThreadPoolExecutor(1) as executor:
        while True:
            batch, rendered = _next_batch(records, renderer, parse, errors)
            if not rendered:  # These are plain texts or preference pairs, or the source has ended.
                break
            batches.append((batch, renderer.tokenize_ahead(rendered, executor)))
            if len(batches) > 1:
                yield from _started(*batches.popleft())
        for earlier_batch in batches:
            yield from _started(*earlier_batch)
    yield from batch
    if errors:
        raise errors[0]
    yield from records


def _started(batch: list[ChatRecord], use_tokens: Callable[[], None]) -> list[ChatRecord]:
    use_tokens()
    return batch


def _next_batch(
    records: Iterator[ChatRecord],
    renderer: ChatRenderer,
    parse: Callable[[ChatRecord], ChatTranscript],
    errors: list[LocalError],
) -> tuple[list[ChatRecord], list[tuple[ChatTranscript, str]]]:
    """Return some records, and the conversation and text of those that have one."""
    batch = list[ChatRecord]()
    rendered = list[tuple[ChatTranscript, str]]()
    char_count = 0
    try:
        for record in () if errors else records:
            batch.append(record)
            with suppress(ConversationError, RecursionError):
                conversation = parse(record)
                rendered.append((conversation, renderer.text(conversation, conversation.messages)))
                char_count += len(rendered[-1][1])
            if not rendered or len(batch) == _BATCH_RECORDS or char_count >= _BATCH_CHARS:
                break
    except LocalError as error:
        errors.append(error)
    return batch, rendered
