"""Runs a notebook with nbclient, prints its outputs as they appear, and saves it in place after each cell.

An exception ends the notebook. A failed command does not, but the first one gives the job its exit code.
"""

from __future__ import annotations

import asyncio
import html
import os
import re
import signal
import sys
import time
from pathlib import Path
from typing import Any

import nbformat
from jupyter_core.utils import run_sync
from nbclient import NotebookClient
from nbclient.exceptions import CellExecutionError, DeadKernelError

SAVE_INTERVAL_S = 5.0  # between saves while it runs, since a notebook with many images is large
PROGRESS_INTERVAL_S = 10.0  # between the log's lines for a progress bar in HTML
KERNEL_START_TIMEOUT_S = 600
KERNEL_EXIT_TIMEOUT_S = 30.0  # for exit handlers, and for threads that a cell has left running
FAILURES_SHOWN_MAX = 10
_EXIT_POLL_S = 0.1
_EXIT_SOURCE = """
__import__("IPython").get_ipython().ask_exit()
# A request that arrives while the kernel exits is left as a pending task, which is no fault of the notebook.
__import__("logging").getLogger("asyncio").disabled = True
__import__("warnings").filterwarnings("ignore", "coroutine .* was never awaited")
# Python would wait for these children.
[child.terminate() for child in __import__("multiprocessing").active_children() if not child.daemon]
"""
_DISPLAYS = ("execute_result", "display_data", "update_display_data")
_HTML_OBJECT = "<IPython.core.display.HTML object>"  # the plain text of an output that has only HTML
_WATCHER = str(Path(__file__).with_name("notebook_commands.py"))
_KERNEL_OPTIONS = [
    f"--IPKernelApp.exec_lines=__import__('runpy').run_path({_WATCHER!r})['watch_commands'](get_ipython())",
    "--HistoryManager.enabled=False",
    "--IPKernelApp.capture_fd_output=False",  # What C code prints reaches the log directly, and would appear twice.
    "--IPKernelApp.parent_handle=1",  # With its real parent it would exit a second after that, even while saving.
]


class PrintingClient(NotebookClient):
    """A client that also writes each output to the job's log."""

    def __init__(self, notebook: Any, **options: Any) -> None:
        super().__init__(notebook, **options)
        self._html_lines = set[str]()  # of the latest HTML output
        self._html_printed_at_s = 0.0

    def process_message(self, msg: dict[str, Any], cell: Any, cell_index: int) -> Any:
        output = super().process_message(msg, cell, cell_index)
        content = msg["content"]
        if msg["msg_type"] == "stream":
            print(content["text"], end="", flush=True)
        elif msg["msg_type"] in _DISPLAYS and content["data"].get("text/plain") == _HTML_OBJECT:
            self._print_html(content["data"].get("text/html", ""), is_update=msg["msg_type"] == "update_display_data")
        elif msg["msg_type"] in ("execute_result", "display_data") and "text/plain" in content["data"]:
            print(content["data"]["text/plain"], flush=True)
        elif msg["msg_type"] == "error":
            print(*content["traceback"], sep="\n", flush=True)
        return output

    def _print_html(self, markup: str, *, is_update: bool) -> None:
        """Print the text of HTML, and of an update only the new lines. A Trainer shows its progress and loss so."""
        lines = _text_lines(markup)
        new_lines = [line for line in lines if not (is_update and line in self._html_lines)]
        self._html_lines = set(lines)
        is_only_progress = is_update and "<progress" in markup and len(new_lines) == 1
        is_due = time.monotonic() - self._html_printed_at_s >= PROGRESS_INTERVAL_S
        if new_lines and (is_due or not is_only_progress):
            print(*new_lines, sep="\n", flush=True)
            self._html_printed_at_s = time.monotonic()


def _text_lines(markup: str) -> list[str]:
    """Return the text of each block and table row."""
    blocks = re.split(r"</(?:div|p|tr|li|h\d)>|<br\W*>", re.sub(r"(?s)<(style|script)\b.*?</\1>", "", markup))
    lines = (" ".join(html.unescape(re.sub(r"<[^<>]*>", " ", block)).split()) for block in blocks)
    return [line for line in lines if line]


async def end_kernel(manager: Any, connection: Any) -> None:
    """Let the kernel exit from its main thread, as `exit()` in a cell does. Shut it down if that takes too long.

    After a shutdown request, another thread of ipykernel 7 closes sockets that the main thread may still use. libzmq
    then aborts the kernel, before it has flushed the files that the notebook has left open.
    """
    deadline_s = time.monotonic() + KERNEL_EXIT_TIMEOUT_S
    while await manager.is_alive() and time.monotonic() < deadline_s:
        connection.execute(_EXIT_SOURCE, silent=True)  # A kernel discards the requests that closely follow an error.
        await asyncio.sleep(_EXIT_POLL_S)
    if await manager.is_alive():
        await manager.shutdown_kernel()
    connection.stop_channels()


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


def exit_after_failed_commands(failures: dict[str, int]) -> None:
    """Name the commands that have failed, if there are any, and exit with the code of the first."""
    for command, code in list(failures.items())[:FAILURES_SHOWN_MAX]:
        print(f"cyxnode: {command} exited with code {code}")
    if failures:
        print("cyxnode: so the job has failed; correct that, or accept a failure as in `!command || true`")
        sys.exit(next(iter(failures.values())))


def main() -> None:
    path = Path(sys.argv[1]).absolute()
    if sys.argv[2:]:
        sys.exit("cyxnode: a notebook takes no arguments; pass its settings with --env")
    notebook = read_notebook(path)
    os.environ["PWD"] = str(path.parent)
    os.environ.setdefault("IPYTHONDIR", f"{sys.prefix}/ipython")  # In ~ or /tmp, these files would count as results.
    saved_at_s = time.monotonic()
    is_stopping = False
    failures = dict[str, int]()  # the exit code of each failed command

    def save() -> None:
        nonlocal saved_at_s
        partial = path.with_name(".notebook.partial")
        nbformat.write(notebook, partial)  # type: ignore[no-untyped-call]
        partial.replace(path)
        saved_at_s = time.monotonic()

    def finish_cell(cell: Any, cell_index: int, execute_reply: dict[str, Any]) -> None:
        number = sum(other.cell_type == "code" for other in notebook.cells[: cell_index + 1])
        for payload in execute_reply["content"].get("payload", ()):
            if payload["source"] == "cyxnode" and "_exit_code" not in cell.source:  # Else the cell reads the result.
                command = " ".join(payload["command"].split())
                failures.setdefault(f"code cell {number}: `{command:.200}`", payload["code"])
        if time.monotonic() - saved_at_s >= SAVE_INTERVAL_S:
            save()

    def stop() -> None:
        """Pass SIGTERM on. Exiting instead would end the kernel within a second, while a cell may be saving."""
        nonlocal is_stopping
        is_stopping = True
        save()
        manager.provisioner.process.terminate()

    client = PrintingClient(
        notebook,
        kernel_name="python3",
        extra_arguments=_KERNEL_OPTIONS,
        startup_timeout=KERNEL_START_TIMEOUT_S,
        coalesce_streams=True,
        resources={"metadata": {"path": str(path.parent)}},
        # By then, nbclient has installed its own handler.
        on_cell_execute=lambda **_: asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop),
        on_cell_executed=finish_cell,
    )
    manager: Any = client.create_kernel_manager()
    client.km = manager
    # Without folders of kernels, "python3" means this interpreter, and not one that the owner has registered.
    manager.kernel_spec_manager.kernel_dirs = []
    manager.transport = "ipc"
    manager.ip = "/tmp/kernel"
    manager.connection_file = f"{sys.prefix}/kernel.json"
    code = 0
    try:
        client.execute(cleanup_kc=False)
    except CellExecutionError:
        code = 1
    except DeadKernelError:
        sys.exit(128 + signal.SIGTERM if is_stopping else "cyxnode: the notebook's kernel has died")
    finally:
        save()
        if client.kc is not None:
            run_sync(end_kernel)(client.km, client.kc)
    if not is_stopping:
        exit_after_failed_commands(failures)
    sys.exit(code)


if __name__ == "__main__":
    main()
