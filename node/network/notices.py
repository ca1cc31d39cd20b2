"""Where a running network's warnings go if its caller does not show them."""

import structlog

log = structlog.get_logger()


def log_warning(text: str) -> None:
    log.warning("network warning", cause=text)
