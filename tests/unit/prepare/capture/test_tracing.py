"""Tracing does not affect the rest of the process."""

from __future__ import annotations

import sys
from threading import Thread

import click
import pytest

from cyxnode.prepare.capture.tracing import quietly_exporting


def test_other_threads_can_write_to_stderr_during_tracing(capsys: pytest.CaptureFixture[str]) -> None:
    with quietly_exporting():
        print("PyTorch's own", file=sys.stderr)
        other = Thread(target=click.echo, args=("a node is ready",), kwargs={"err": True})
        other.start()
        other.join()
    assert capsys.readouterr().err == "a node is ready\n"
