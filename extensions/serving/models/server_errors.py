"""Keeps a model server's URL, and fixes that only the node's owner can apply, out of the errors that buyers see."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import structlog

from ....protocol.errors import ExecutionFailed, TransientError
from .record import ModelRecord

log = structlog.get_logger()


@contextmanager
def hiding_server(record: ModelRecord) -> Iterator[None]:
    """Reword the node's own errors for a buyer if the model is on a server. The owner's log gets the whole message."""
    try:
        yield
    except (ExecutionFailed, TransientError) as error:
        message = error.message.replace(record.server, "the provider's address")
        if record.server and message != str(error):
            log.warning("a model server has failed", model=record.manifest.name, cause=str(error))
            error.args = (message,)
            error.message = message
            error.fix = ""
        raise
