"""One fork server for the tests of a module, since each start of one imports PyTorch.

A fork server belongs to the event loop that started it, and pytest-trio gives each test a new loop. So the server
lives in the client's background loop, and a test that is decorated with `on_fork_server` runs there too.
"""

from contextlib import contextmanager
from dataclasses import replace
from functools import partial, wraps

import trio

from cyxnode.client.loop import call, keep_open
from cyxnode.executor.sandbox.budget import HostBudget
from cyxnode.executor.sandbox.runner import ProcessRunner
from support.processes.worker_processes import descendants, gone, runner_without_leaks


class ForkServer:
    """A fork server with the default settings for the CPU. Tests must neither kill nor suspend it."""

    def __init__(self, first_runner):
        self._first_runner = first_runner
        self._loop = call(_current_loop)

    def runner(self, **settings):
        """Return a new runner for this server's workers. It may have its own `scratch` folder and timeouts."""
        first = self._first_runner._first
        first = replace(first, settings=replace(first.settings, **settings))
        budget = HostBudget(first.settings.memory_bytes, scratch=first.settings.scratch)
        return ProcessRunner(self._first_runner._pool, first, budget, "cpu0")

    def run(self, test):
        """Run an async test in the server's loop, and wait until all processes that it has started are gone."""
        trio.from_thread.run(self._run, test, trio_token=self._loop)  # Unlike `call`, this passes on pytest's outcomes.

    async def _run(self, test):
        await self._first_runner.hold()  # The server stops when it is idle, and has to run before processes are listed.
        self._first_runner.release()
        earlier_processes = set(descendants())
        await test()
        await gone([process for process in descendants() if process not in earlier_processes])


async def _current_loop():
    return trio.lowlevel.current_trio_token()


@contextmanager
def open_fork_server():
    context = call(lambda: keep_open(runner_without_leaks()))
    try:
        yield ForkServer(context.value)
    finally:
        call(context.close)


def on_fork_server(test):
    """Run an async test, which takes the fixture `fork_server`, in that server's event loop."""

    @wraps(test)
    def run(**arguments):
        arguments["fork_server"].run(partial(test, **arguments))

    return run
