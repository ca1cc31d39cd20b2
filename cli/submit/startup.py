"""Shows the phases of a command that prepares a job, and keeps its start short.

Imports, garbage collection and threads are tuned only in the command's own process, which has not imported torch yet.
"""

from __future__ import annotations

import gc
import os
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING

import click

from ...common.garbage import collecting_rarely
from ...common.library_imports import import_transformers, let_idle_threads_sleep, without_unused_libraries
from ...common.phases import begin_phase
from ...common.screen import showing_phases

if TYPE_CHECKING:
    from ...client.account import Account
    from ...client.training.captures.reuse import Captures
    from ...prepare.spec import FinetuneSpec


def show_phases() -> None:
    """Write each phase to standard error until the current command ends."""
    click.get_current_context().with_resource(showing_phases())


@contextmanager
def preparing_finetunings(spec: FinetuneSpec, account: Account, *, submits: bool) -> Iterator[Captures]:
    """Yield a command's captures, which load the libraries only if the home's cache lacks what is needed."""
    if not (spec.upload_base or os.path.exists(os.path.expanduser(spec.model or ""))):  # The weights stay on the hub.
        let_idle_threads_sleep()
    with collecting_rarely(), without_unused_libraries(), ExitStack() as stack:
        from ...client.training.captures.reuse import Captures

        def load_libraries() -> None:
            with importing("PyTorch and transformers"):
                if submits:
                    from ...client.training.early_download import hinting_download

                    stack.enter_context(hinting_download(account, spec))
                import_transformers()
                from ...prepare.finetuning import lora  # noqa: F401 -- a capture imports it only when it is called

        yield Captures(account.profile.home, before_capture=load_libraries)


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
