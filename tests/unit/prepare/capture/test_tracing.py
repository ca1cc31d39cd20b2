"""What tracing does to the rest of the process: nothing."""

from __future__ import annotations

import sys
from threading import Thread

import click
import pytest

from cyxnode.prepare.capture.tracing import quietly_exporting


def test_others_are_heard_while_a_step_is_traced(capsys: pytest.CaptureFixture[str]) -> None:
    with quietly_exporting():
        print("PyTorch's own", file=sys.stderr)
        other = Thread(target=click.echo, args=("a node is ready",), kwargs={"err": True})
        other.start()
        other.join()
    assert capsys.readouterr().err == "a node is ready\n"
