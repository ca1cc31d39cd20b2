"""Shows the phases of a command that prepares a job, and keeps imports and garbage collection short.

Both are tuned only in the command's own process, which is one that has not imported torch yet.
"""

from __future__ import annotations

import gc
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import click

from ...common.phases import begin_phase
from ...common.screen import showing_phases


def show_phases() -> None:
    """Write each phase to standard error until the current command ends."""
    click.get_current_context().with_resource(showing_phases())


@contextmanager
def importing(libraries: str) -> Iterator[None]:
    """Show that libraries are being imported, and pause the collector meanwhile."""
    if "torch" not in sys.modules:
        begin_phase(f"loading {libraries}")
    with pausing_collector():
        yield


@contextmanager
def pausing_collector() -> Iterator[None]:
    """Pause the collector while modules are imported, and keep their objects out of all later collections."""
    if "torch" in sys.modules:
        yield
        return
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()


@contextmanager
def without_bitsandbytes() -> Iterator[None]:
    """Hide bitsandbytes from PEFT, which would import it and PyTorch's compiler only to look for its layers."""
    if "torch" in sys.modules:
        yield
        return
    sys.modules["bitsandbytes"] = None  # type: ignore[assignment]
    try:
        yield
    finally:
        del sys.modules["bitsandbytes"]
