"""The systemd user unit of `cyxnode network create --service`."""

from __future__ import annotations

import socket
from dataclasses import dataclass
from pathlib import Path

from ...common.systemd import RESTART_AFTER_S, UserUnit, network_unit, node_unit, unit_path

READY_TIMEOUT_S = 120.0


@dataclass(frozen=True, slots=True)
class NetworkService(UserUnit):
    """The systemd unit that runs the network in `home`.

    `metrics` becomes an argument of the unit's command, because it is not saved with the network.
    """

    home: Path
    metrics: tuple[str, int] | None = None

    @property
    def unit(self) -> str:
        """The unit's name, which is `cyxnode-network.service` for the default home."""
        return network_unit(self.home)

    @property
    def arguments(self) -> list[str]:
        """The arguments of the `cyxnode` command that the unit runs."""
        host, port = self.metrics or ("", 0)
        metrics = ["--metrics", f"[{host}]:{port}" if ":" in host else f"{host}:{port}"] if host else []
        return ["network", "run", "--home", str(self.home.absolute()), *metrics]

    @property
    def template(self) -> str:
        """The text of the unit file, with a placeholder for the command."""
        possible_units = sorted(node_unit(self.home, folder.name) for folder in self.home.glob("*/"))
        node_units = [unit for unit in possible_units if unit != self.unit and unit_path(unit).exists()]
        return f"""\
# Written by `cyxnode network create --service`; `cyxnode network stop` removes it.
[Unit]
Description=cyxnode network
# This home's nodes stop first, even those whose units are from a release that did not say so.
Before={" ".join(node_units)}
StartLimitIntervalSec=0

[Service]
Type=exec
{{command}}
Restart=on-failure
RestartSec={RESTART_AFTER_S}
LimitNOFILE=8192

[Install]
WantedBy=default.target
"""

    def start_network(self, host: str, peer_port: int) -> None:
        """Install the unit and wait for the bootstrap node, which starts last."""

        def is_listening() -> bool:
            try:
                socket.create_connection((host, peer_port), timeout=1).close()
            except OSError:
                return False
            return True

        self.start(is_listening, READY_TIMEOUT_S, "the network did not start, so the service was removed")
