"""Configures structured logging on standard error, with one event per line as text or JSON.

Tracebacks never show local variables, which may hold secrets. Many events quote peers, so control characters are
removed before they can act on the terminal.
"""

from __future__ import annotations

import logging
import sys
from io import StringIO
from typing import Any, TextIO, cast

import structlog

from ..common.disk_space import LossyStream
from ..common.text import plain, plain_lines

LEVELS = {"debug": 10, "info": 20, "warning": 30, "error": 40}


def configure_logs(level: str, log_format: str) -> None:
    """Send logs to standard error. `level` is a key of LEVELS, and `log_format` is 'console' or 'json'."""
    shared: list[structlog.typing.Processor] = [
        structlog.contextvars.merge_contextvars,
        structlog.processors.add_log_level,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
    ]
    renderer: list[structlog.typing.Processor] = (
        [structlog.processors.format_exc_info, structlog.processors.JSONRenderer()]
        if log_format == "json"
        else [_plain_event, structlog.dev.ConsoleRenderer(colors=sys.stderr.isatty(), exception_formatter=_traceback)]
    )
    structlog.configure(
        processors=[*shared, *renderer],
        wrapper_class=structlog.make_filtering_bound_logger(LEVELS[level]),
        logger_factory=structlog.PrintLoggerFactory(cast(TextIO, LossyStream(sys.stderr))),
        cache_logger_on_first_use=False,
    )
    logging.basicConfig(stream=sys.stderr, level=logging.ERROR)
    logging.getLogger("libp2p").setLevel(logging.CRITICAL)
    logging.getLogger("zeroconf").setLevel(logging.ERROR)  # It warns with a traceback whenever an address changes.


def _plain_event(_logger: Any, _method: str, event: structlog.typing.EventDict) -> structlog.typing.EventDict:
    return {name: plain(value) if isinstance(value, str) else value for name, value in event.items()}


def _traceback(out: TextIO, error: structlog.typing.ExcInfo) -> None:
    text = StringIO()
    structlog.dev.plain_traceback(text, error)
    out.write(plain_lines(text.getvalue()))
