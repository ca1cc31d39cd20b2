"""Shows the phases of a command that prepares a job, and keeps its start short.

Imports, garbage collection and threads are tuned only in the command's own process, which has not imported torch yet.
"""

from __future__ import annotations

import gc
import os
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING

import click

from ...common.garbage import collecting_rarely
from ...common.phases import begin_phase
from ...common.screen import showing_phases

if TYPE_CHECKING:
    from ...client.account import Account
    from ...client.training.captures.reuse import Captures
    from ...prepare.spec import FinetuneSpec

# PEFT looks for the layers of bitsandbytes. Transformers needs SciPy for object detection, and sklearn imports it.
_UNUSED_LIBRARIES = ("bitsandbytes", "scipy", "sklearn")
_SCAN_FUNCTION = "create_import_structure_from_path"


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


@contextmanager
def without_unused_libraries() -> Iterator[None]:
    """Hide the libraries that PEFT and transformers import if they are installed, and that no fine-tuning uses."""
    if "torch" in sys.modules:
        yield
        return
    hidden_names = [name for name in _UNUSED_LIBRARIES if name not in sys.modules]
    sys.modules.update(dict.fromkeys(hidden_names))  # type: ignore[arg-type]
    try:
        yield
    finally:
        for name in hidden_names:
            del sys.modules[name]


def let_idle_threads_sleep() -> None:
    """Keep PyTorch's threads from spinning between operations, for a process that computes only on tiny tensors.

    On a busy machine, a spinning thread takes the core from the thread that it waits for.
    """
    if "torch" not in sys.modules:
        os.environ.setdefault("OMP_WAIT_POLICY", "PASSIVE")


def import_tracer() -> None:
    """Import the part of PyTorch that tracing imports on first use, so that `pausing_collector` covers it too."""
    import_module("torch._dynamo")


def import_transformers() -> None:
    """Import transformers, if it is installed, and let it read the source files of its models only once.

    Its root and its package `models` each scan the same folder. The scan is cached, but they spell the path
    differently.
    """
    if "torch" in sys.modules:
        return
    try:
        import_utils = import_module("transformers.utils.import_utils")
    except ImportError:  # The module that needs transformers reports this, with its fix.
        return
    if (scan := getattr(import_utils, _SCAN_FUNCTION, None)) is None:
        return

    def cached_scan(path: str | Path) -> object:
        return scan(Path(path).parent if Path(path).name == "__init__.py" else path)

    setattr(import_utils, _SCAN_FUNCTION, cached_scan)
    try:
        import_module("transformers.models")
    finally:
        setattr(import_utils, _SCAN_FUNCTION, scan)
