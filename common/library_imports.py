"""Shortens the imports of PyTorch and transformers in a command or a capture process, never in a user's program."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from pathlib import Path

# PEFT looks for the layers of bitsandbytes. Transformers needs SciPy for object detection, and sklearn imports it.
_UNUSED_LIBRARIES = ("bitsandbytes", "scipy", "sklearn")
_SCAN_FUNCTION = "create_import_structure_from_path"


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
    """Import the part of PyTorch that tracing imports on first use, while the collector is still held back."""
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
