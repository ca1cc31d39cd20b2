"""Runs a notebook with nbclient, prints its outputs as they appear, and saves it in place after each cell."""

from __future__ import annotations

import os
import signal
import sys
import time
from pathlib import Path
from typing import Any

import nbformat
from nbclient import NotebookClient
from nbclient.exceptions import CellExecutionError, DeadKernelError

SAVE_INTERVAL_S = 5.0  # between saves while it runs, since a notebook with many images is large
KERNEL_START_TIMEOUT_S = 600
_KERNEL_OPTIONS = [
    "--HistoryManager.enabled=False",
    "--IPKernelApp.capture_fd_output=False",  # What C code prints reaches the log directly, and would appear twice.
]


class PrintingClient(NotebookClient):
    """A client that also writes each output to the job's log."""

    def process_message(self, msg: dict[str, Any], cell: Any, cell_index: int) -> Any:
        output = super().process_message(msg, cell, cell_index)
        content = msg["content"]
        if msg["msg_type"] == "stream":
            print(content["text"], end="", flush=True)
        elif msg["msg_type"] in ("execute_result", "display_data") and "text/plain" in content["data"]:
            print(content["data"]["text/plain"], flush=True)
        elif msg["msg_type"] == "error":
            print(*content["traceback"], sep="\n", flush=True)
        return output


def read_notebook(path: Path) -> Any:
    """Return a notebook without the outputs of earlier runs."""
    try:
        notebook = nbformat.read(path, as_version=4)  # type: ignore[no-untyped-call]
        for cell in notebook.cells:
            if cell.cell_type == "code":
                cell.update(outputs=[], execution_count=None)
    except (ValueError, AttributeError, TypeError, nbformat.ValidationError) as error:
        sys.exit(f"cyxnode: {path.name} is not a valid notebook: {error}")
    language = notebook.metadata.get("kernelspec", {}).get("language", "python")
    if not language.lower().startswith("python"):
        sys.exit(f"cyxnode: {path.name} is written in {language}, and only Python notebooks can run")
    return notebook


def main() -> None:
    path = Path(sys.argv[1]).absolute()
    if sys.argv[2:]:
        sys.exit("cyxnode: a notebook takes no arguments; pass its settings with --env")
    notebook = read_notebook(path)
    saved_at_s = time.monotonic()

    def save() -> None:
        nonlocal saved_at_s
        partial = path.with_name(".notebook.partial")
        nbformat.write(notebook, partial)  # type: ignore[no-untyped-call]
        partial.replace(path)
        saved_at_s = time.monotonic()

    def save_if_due(**_: object) -> None:
        if time.monotonic() - saved_at_s >= SAVE_INTERVAL_S:
            save()

    def stop(number: int, _: object) -> None:
        save()
        os._exit(128 + number)  # The supervisor then passes the signal on to the kernel.

    client = PrintingClient(
        notebook,
        kernel_name="python3",
        extra_arguments=_KERNEL_OPTIONS,
        startup_timeout=KERNEL_START_TIMEOUT_S,
        coalesce_streams=True,
        resources={"metadata": {"path": str(path.parent)}},
        on_cell_execute=lambda **_: signal.signal(signal.SIGTERM, stop),  # nbclient has installed its own by then.
        on_cell_executed=save_if_due,
    )
    client.km = client.create_kernel_manager()
    client.km.transport = "ipc"
    client.km.ip = "/tmp/kernel"
    try:
        client.execute()
    except CellExecutionError:
        sys.exit(1)
    except DeadKernelError:
        sys.exit("cyxnode: the notebook's kernel has died")
    finally:
        save()


if __name__ == "__main__":
    main()
