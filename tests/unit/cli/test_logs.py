"""Untrusted text is sanitised in a node's log."""

from __future__ import annotations

import logging
from collections.abc import Iterator

import pytest
import structlog

from cyxnode.cli.logs import configure_logs

HOSTILE = "\x1b[2J\x1b]0;owned\x07"  # clears the screen, and sets the window's title


@pytest.fixture(autouse=True)
def _same_logs_afterwards() -> Iterator[None]:
    before = structlog.get_config()
    yield
    structlog.configure(**before)


@pytest.mark.parametrize("form", ["console", "json"])
def test_control_characters_from_a_peer_are_not_logged(form: str, capsys: pytest.CaptureFixture[str]) -> None:
    configure_logs("info", form)
    log = structlog.get_logger()
    log.info("peer exchange failed", cause=HOSTILE)
    try:
        raise ValueError(HOSTILE)
    except ValueError:
        log.exception("effect raised")
    log_text = capsys.readouterr().err
    assert log_text.count("owned") == 2 and "Traceback" in log_text
    assert not {"\x1b", "\x07"} & {*log_text}


def test_zeroconfs_warning_about_a_changed_address_is_not_logged() -> None:
    import zeroconf

    configure_logs("info", "console")
    assert not logging.getLogger(zeroconf.__name__).isEnabledFor(logging.WARNING)
