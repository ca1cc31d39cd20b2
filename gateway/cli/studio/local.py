"""The network of `cyxnode studio --local`: a private chain, a worker and a juror, as child processes.

It is an ordinary private network with a home of its own. A restart therefore keeps its chain, keys and jobs, every
command works on it with --home, and the network that the user's home has joined is left alone.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from importlib.util import find_spec
from pathlib import Path

import trio

from ....client.account import Account
from ....client.config import load_config
from ....client.local.processes import ChildProcess, stop
from ....client.profile import Profile
from ....client.seeds import SeedSources
from ....common.hints import extra_command
from ....node.network import local
from ....node.network.state import NetworkFolder
from ....node.process import NodeProcess
from ....protocol.errors import LocalError
from ....scheduler.wire.supervision import plain_nursery

NODES = {"node": ("--display-name", "Local worker"), "juror": local.JUROR_OPTIONS}
"""The options of each node, by identity. Only one sells, since two would offer the same GPU memory twice."""
_EXTRAS = (("peft", "finetune", "fine-tuning"), ("xllamacpp", "llama", "chat"))
PREVIOUS_EXIT_WAIT_S = 30.0
PROCESS_POLL_S = 1.0


@asynccontextmanager
async def open_local_network(profile: Profile, report: Callable[[str], None]) -> AsyncIterator[Account]:
    """Create or restart the network in the profile's home, and yield the account of its buyer."""
    home = profile.home
    children = list[ChildProcess]()
    async with AsyncExitStack() as stack:

        async def start_node(name: str) -> None:
            node = await local.start_node(stack, home, name, NODES[name])
            children.append(node)
            report(f"{name} computes on {node.facts['device']}, sandbox {node.facts['sandbox']}")
            if problem := node.facts.get("gpu_problem"):
                report(f"warning: {problem} (fix: {node.facts.get('gpu_fix', 'run `cyxnode doctor`')})")

        report(f"starting the local network in {home}")
        for module, extra, purpose in _EXTRAS:
            if find_spec(module) is None:
                report(f"warning: {purpose} needs the extra {extra} (fix: {extra_command(extra)})")
        await _wait_until_stopped(home)
        children.append(await local.start_group(stack, home, "Local studio"))
        async with plain_nursery() as nursery:
            for name in NODES:
                nursery.start_soon(start_node, name)
        # The worker stops first, so that it never makes a claim after its juror has left.
        stack.push_async_callback(stop, next(child.process for child in children if child.name == "node"))
        settings = load_config(home).network
        buyer = Profile(home, profile.name, None, settings["rpc"], settings["program"])
        async with plain_nursery() as nursery:
            for child in children:
                nursery.start_soon(_report_exit, child, report)
            yield Account(buyer, SeedSources(tuple(settings["bootstrap"])), faucet=True)
            nursery.cancel_scope.cancel()


async def _wait_until_stopped(home: Path) -> None:
    """Wait for the processes of a studio that was killed, which take a moment to end by themselves."""
    with trio.move_on_after(PREVIOUS_EXIT_WAIT_S):
        while True:
            if not (NetworkFolder.of(home).is_running() or any(NodeProcess(home / name).find() for name in NODES)):
                return
            await trio.sleep(PROCESS_POLL_S)
    fix = f"stop that, or use it with `cyxnode studio --home {home}`"
    raise LocalError("another command runs the local network or one of its nodes", field="local", fix=fix)


async def _report_exit(child: ChildProcess, report: Callable[[str], None]) -> None:
    while child.process.poll() is None:  # noqa: ASYNC110 -- a Popen has no event
        await trio.sleep(PROCESS_POLL_S)
    report(f"warning: the local {child.name} has exited; its log is {child.log} (fix: start the studio again)")
