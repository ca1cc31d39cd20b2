"""The options of `cyxnode studio`."""

from __future__ import annotations

from dataclasses import dataclass

from ..gateway.serving import ServingOptions


@dataclass(frozen=True, slots=True)
class StudioOptions(ServingOptions):
    """A gateway's options, with the port and whether to open a browser."""

    port: int | None
    browser: bool
