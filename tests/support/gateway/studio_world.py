"""A real `cyxnode studio` process for tests, which can be restarted."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import httpx

from support.harness.patience import HANG_S
from support.harness.spare_ports import spare_port
from support.hubs.hub_server import serving
from support.models.tiny_model import save_tiny_model
from support.processes.commands import left_over, ready_line, started, until


class Studio:
    """`home` is the home of its network, and `http` a client with its key. `prefix` sets its environment."""

    model = "me/tiny"

    def __init__(self, user_home: Path, *options: str, prefix: Sequence[str] = ()) -> None:
        self.user_home = user_home
        self.log = user_home / "studio.log"
        self.prefix = prefix
        self._options = options
        self._stack = ExitStack()

    def __enter__(self) -> Studio:
        self.user_home.mkdir(exist_ok=True)
        self.start("--port", str(spare_port()))
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def start(self, *options: str) -> None:
        arguments = ("studio", "--json", "--until-stdin-closes", *self._options, *options)
        self.process = self._stack.enter_context(started(self.user_home, *arguments, log=self.log, prefix=self.prefix))
        try:
            ready = ready_line(self.process)
        except AssertionError:
            self._stack.close()
            raise AssertionError(self.log.read_text()) from None
        self.url = ready["url"]
        self.home = Path(ready["home"])
        self.key = Path(ready["key_file"]).read_text().strip()
        limits = httpx.Limits(max_keepalive_connections=0)
        client = httpx.Client(base_url=self.url, headers={"x-api-key": self.key}, timeout=HANG_S, limits=limits)
        self.http = self._stack.enter_context(client)

    def stop(self) -> None:
        with self._stack:
            self.process.terminate()
            exit_code = self.process.wait(HANG_S)
            assert exit_code == 0, f"the studio ended with exit code {exit_code}; its log:\n{self.log.read_text()}"

    def restart(self) -> None:
        self.stop()
        self.start()

    def link(self, route: str = "/") -> str:
        """Return the address of a screen, such as "/runs", that also signs in."""
        return f"{self.url}/#{route}{'&' if '?' in route else '?'}key={self.key}"


def start_quoted_run(page: Any) -> str:
    """Press "Start training", and return the run's id.

    A node measures its speed in each job, so an earlier test can raise the price between a quote and the click. Like a
    user, this then accepts the new quote. Any other refusal fails.
    """
    for _ in range(3):
        with page.expect_response("**/quotes/*/start") as start:
            page.get_by_role("button", name="Start training").click()
        if "the cost has risen" not in start.value.text():
            break
        page.get_by_text("the cost has risen").wait_for()
    assert start.value.ok, start.value.text()
    page.wait_for_url("**/#/runs/*")
    return start.value.json()["id"]


@contextmanager
def local_studio(folder: Path) -> Iterator[Studio]:
    """Run `cyxnode studio --local` with a model hub on loopback, `hub`, that has `Studio.model`."""
    save_tiny_model(folder / "hub" / Studio.model)
    with serving(folder / "hub") as hub:
        hub.lists_files = True
        prefix = ("env", f"HF_ENDPOINT={hub.url}", f"HF_HOME={folder / 'cache'}")
        with Studio(folder / "home", "--local", prefix=prefix) as studio:
            studio.hub = hub
            yield studio
        until(lambda: not left_over(studio.home), "the network has ended")
