"""The interface through which an extension adds checks to `cyxnode doctor`."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from pathlib import Path

from .checkup import Check


class DoctorChecks(ABC):
    """Checks what an extension needs from the machine."""

    @abstractmethod
    def checks(self, folder: Path) -> Mapping[str, Sequence[Check]]:
        """Return the checks for the node in an identity's folder, by the name of the core's check that they follow."""
