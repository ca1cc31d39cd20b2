"""The real Kubo, offline: no swarm, no bootstrap peers, no mDNS, no telemetry, and ports on loopback."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from support.harness.patience import HANG_S
from support.harness.spare_ports import spare_port
from support.processes.commands import until
from support.programs.installed_programs import installed_program


@dataclass(frozen=True)
class Kubo:
    program: str
    repository: Path
    gateway: str

    @property
    def environment(self) -> dict[str, str]:
        return {**os.environ, "IPFS_PATH": str(self.repository), "IPFS_TELEMETRY": "off"}

    def run(self, *arguments: str | Path) -> bytes:
        command = [self.program, *map(str, arguments)]
        return subprocess.run(command, env=self.environment, capture_output=True, check=True, timeout=HANG_S).stdout

    def add(self, path: Path, *options: str) -> str:
        return "ipfs://" + self.run("add", "--quieter", "--recursive", *options, path).decode().strip()


@contextmanager
def running_kubo(repository: Path) -> Iterator[Kubo]:
    port = spare_port()
    kubo = Kubo(installed_program("ipfs"), repository, f"http://127.0.0.1:{port}")
    kubo.run("init", "--empty-repo", "--profile=test")
    config = json.loads((repository / "config").read_text())
    config["Addresses"] |= {"Swarm": [], "API": "/ip4/127.0.0.1/tcp/0", "Gateway": f"/ip4/127.0.0.1/tcp/{port}"}
    config["Discovery"] = {"MDNS": {"Enabled": False}}
    config["Plugins"] = {"Plugins": {"telemetry": {"Config": {"Mode": "off"}}}}
    config |= {"Bootstrap": [], "AutoConf": {"Enabled": False}, "AutoTLS": {"Enabled": False}}
    # import settings that would give another CID, if a pin did not override them
    config["Import"] = {
        "UnixFSChunker": "size-1024",
        "UnixFSFileMaxLinks": 8,
        "UnixFSHAMTDirectorySizeThreshold": "1KiB",
    }
    (repository / "config").write_text(json.dumps(config))
    log = repository / "daemon.log"
    with log.open("wb") as file:
        daemon = subprocess.Popen([kubo.program, "daemon", "--offline"], env=kubo.environment, stdout=file, stderr=file)
    try:
        until(lambda: "Daemon is ready" in log.read_text() or daemon.poll() is not None, "Kubo is ready")
        assert daemon.poll() is None, log.read_text()
        yield kubo
    finally:
        daemon.kill()
        daemon.wait()
