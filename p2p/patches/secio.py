"""Lets py-libp2p be imported where `fastecdsa` is not installed, as after cyxnode's own installer.

The library's `__init__` imports its secio transport, the only part that needs `fastecdsa`. Nodes speak Noise alone, so
an empty module takes that transport's place. Where `fastecdsa` is installed, nothing changes.
"""

from __future__ import annotations

import sys
from importlib.util import find_spec
from types import ModuleType

SECIO_TRANSPORT = "libp2p.security.secio.transport"


def skip_secio_without_fastecdsa() -> None:
    """Must run before libp2p is imported."""
    if SECIO_TRANSPORT not in sys.modules and find_spec("fastecdsa") is None:
        sys.modules[SECIO_TRANSPORT] = ModuleType(SECIO_TRANSPORT, "Unavailable: secio needs fastecdsa.")
