"""The real Ollama, offline and on loopback, with a home of its own."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import httpx

from support.harness.patience import HANG_S
from support.harness.spare_ports import spare_port
from support.processes.commands import until
from support.programs.installed_programs import installed_program


def environment(home: Path, url: str) -> dict[str, str]:
    return {"PATH": os.environ["PATH"], "HOME": str(home), "OLLAMA_HOST": url, "OLLAMA_NO_CLOUD": "1"}


def run_ollama(home: Path, url: str, *arguments: str) -> str:
    command = [installed_program("ollama"), *arguments]
    how = {"env": environment(home, url), "timeout": HANG_S}
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False, **how)
    assert done.returncode == 0, done.stderr
    return done.stdout


def is_up(url: str) -> bool:
    try:
        return httpx.get(url, trust_env=False).is_success
    except httpx.TransportError:
        return False


@contextmanager
def ollama_server(home: Path, **variables: str) -> Iterator[str]:
    """The URL of a server that has no models yet."""
    program = installed_program("ollama")
    url = f"http://127.0.0.1:{spare_port()}"
    with (
        (home / "log").open("w") as log,
        subprocess.Popen([program, "serve"], env=environment(home, url) | variables, stdout=log, stderr=log) as server,
    ):
        try:
            until(lambda: is_up(url), "Ollama answers")
            yield url
        finally:
            server.terminate()
