"""A signal that ends an export leaves no staging folder behind."""

import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from cyxnode.extensions.serving.export.export import _staging
from support.harness.patience import HANG_S

PROGRAM = """
import pathlib, signal
from cyxnode.extensions.serving.export.export import _staging

signal.signal(signal.{name}, signal.{handler})
with _staging(pathlib.Path.cwd(), "output") as folder:
    signal.raise_signal(signal.{name})
    (folder / "weights").touch()
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "handler", "code"), [("SIGTERM", "SIG_DFL", -15), ("SIGHUP", "SIG_DFL", -1), ("SIGHUP", "SIG_IGN", 0)]
)
def test_a_signal_keeps_its_effect_and_leaves_nothing(tmp_path, name, handler, code):
    program = PROGRAM.format(name=name, handler=handler)
    process = subprocess.run([sys.executable, "-c", program], cwd=tmp_path, timeout=HANG_S, check=False)
    assert (process.returncode, list(tmp_path.iterdir())) == (code, [])


def test_staging_works_in_any_thread_and_restores_the_handler(tmp_path):
    def handler_after_staging():
        with _staging(tmp_path, "output"):
            pass
        return signal.getsignal(signal.SIGTERM)

    handler = signal.getsignal(signal.SIGTERM)
    with ThreadPoolExecutor() as threads:
        assert threads.submit(handler_after_staging).result() == handler_after_staging() == handler
