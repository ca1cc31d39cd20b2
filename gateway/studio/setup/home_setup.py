"""Carries out the first screen's choices by running cyxnode's own commands, and restores them after a restart."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Literal

import msgspec
import trio

from ....client.local.processes import ChildFailed, ChildProcess, isolated_environment, last_error, open_child
from ....client.network.joining import join_network
from ....client.network.membership import forget_membership, joined_invite
from ....common.command_failure import logged_failure
from ....common.files import move_durably, write_atomically
from ....node.network import local
from ....node.network.state import CURRENT_INVITE, NetworkFolder
from ....node.network.stopping import EXIT_GRACE_S, POLL_INTERVAL_S
from ....node.process import NodeProcess
from ....protocol.errors import ChainUnreachable, CyxError
from ....protocol.limits.deal import LEAVING_S
from ....protocol.problems import Problem
from ...refusals import Refused

Role = Literal["trial", "network", "node"]
_TRIAL_NODE = "studio-trial"
_TRIAL_OPTIONS = ("--name", _TRIAL_NODE, "--display-name", "Local worker", "--allow-battery", "--instructions", "auto")
_COMMANDS: dict[Role, tuple[str, ...]] = {  # in the order in which they start
    "trial": ("up", "--local", "--skip-checks", *_TRIAL_OPTIONS),
    "network": ("network", "create"),
    "node": ("up", "--name", "node"),  # Without --yes, it never stakes anything but a group's test money.
}
_ROLES_FILE = "studio-roles.json"
_STOPPED_FILE = "studio-sharing-stopped"
_WAITING_INVITE = "studio-waiting.invite"  # an invite that the node joins once the founder's PC is on
_WAITING_NAME = "studio-waiting-name"  # the display name for that
_QUIT_DELAY_S = 0.5  # A stop cancels all requests, so the one that asked for it is answered first.


class _NetworkOff(ChildFailed):
    """A command has failed because it cannot reach its network."""


def graceful_stop_s(home: Path) -> float:
    """Return the time to allow for `HomeSetup.stop_gracefully`. The node and the chain enforce shorter timeouts."""
    node = NodeProcess(home / "node")
    if node.find() is not None:
        return LEAVING_S + node.drain_s() + EXIT_GRACE_S
    return EXIT_GRACE_S if NetworkFolder.of(home).is_running() else 0.0


class HomeSetup:
    """Owns the processes that run for as long as the studio does. `folder` is that of the studio's identity.

    A change of network replaces the gateway and ends its requests. So changes run in the background, one at a time,
    and the page polls `activity` and `failure`. The studio's server keeps `has_network` and `is_removed` up to date.
    """

    def __init__(self, folder: Path, nursery: trio.Nursery, stop: trio.Event) -> None:
        self.folder = folder.absolute()
        self.home = self.folder.parent
        self.activity = ""
        self.has_network = True
        self.was_removed = False  # It stays set until the home is in a network again.
        self._is_removed = False
        self.network_left = trio.Event()
        self.roles = set[Role]()
        self._failure = ""
        # Between trials, their node is kept where the dashboard does not report it as down.
        self._idle_trial_node = self.folder / _TRIAL_NODE
        self._nursery = nursery
        self._stop = stop
        self._children: dict[Role, tuple[ChildProcess, AsyncExitStack]] = {}

    @property
    def is_removed(self) -> bool:
        return self._is_removed

    @is_removed.setter
    def is_removed(self, is_removed: bool) -> None:
        self._is_removed = is_removed
        self.was_removed |= is_removed

    @property
    def failure(self) -> str:
        """Why the last change failed or a process has crashed, or an empty text."""
        if self.was_removed and not self._failure:  # That has stopped the node, and the page says it already.
            return ""
        for child, _ in self._children.values():
            if child.process.poll() and not (self._failure or self.activity):
                return last_error(child.log).after(f"the {child.name} has stopped").text
        return self._failure

    @property
    def is_unsettled(self) -> bool:
        """Whether the home's settings may be those of a trial that is not running yet, or no longer."""
        return bool(self.activity) and local.other_network(self.home) is None

    @property
    def has_ended_trial(self) -> bool:
        return self._idle_trial_node.exists()

    def check_sharing_stopped(self) -> bool:
        """Return whether the owner has stopped the node here. That is forgotten once it runs, whoever started it."""
        marker = self.folder / _STOPPED_FILE
        if marker.exists() and not self.activity and self.is_running("node"):
            marker.unlink(missing_ok=True)
        return marker.exists() and "node" not in self.roles

    def is_running(self, role: Role) -> bool:
        """Return whether any process has this role, also one that a terminal or systemd has started."""
        if role == "node":
            return NodeProcess(self.home / "node").find() is not None
        return local.is_running(self.home) if role == "trial" else NetworkFolder.of(self.home).is_running()

    @property
    def is_sharing(self) -> bool:
        """Whether the home's node runs, or is on its way."""
        return self._is_alive("node") or self.is_running("node")

    @property
    def node_waits(self) -> str:
        """Why the home's node waits for its chain, or an empty text."""
        record = NodeProcess(self.home / "node").find()
        return "" if record is None else record.chain_outage

    def begin(self, activity: str, change: Callable[[], Awaitable[None]]) -> None:
        """Start a change in the background. Raises LocalError while another is in progress."""

        async def apply() -> None:
            try:
                await change()
            except (CyxError, OSError) as error:
                self._failure = str(error)
            finally:
                self.activity = ""

        if self.activity:
            raise Refused(409, "another change is in progress", field="setup", fix="wait until it has ended")
        self.activity = activity
        self._failure = ""
        self._nursery.start_soon(apply)

    def quit(self) -> None:
        """End the studio as Ctrl-C does, also during a change."""

        async def stop_soon() -> None:
            await trio.sleep(_QUIT_DELAY_S)
            self._stop.set()

        self._nursery.start_soon(stop_soon)

    def resume(self) -> None:
        """Start the processes that were chosen before the studio last stopped."""

        async def start_all() -> None:
            for role in _COMMANDS:
                if role in self.roles:
                    await (self._launch(role) if role == "node" else self.start(role))

        try:
            self.roles = msgspec.json.decode((self.folder / _ROLES_FILE).read_bytes(), type=set[Role])
        except FileNotFoundError:
            return
        except (OSError, ValueError) as error:
            self._failure = Problem.with_fix(f"{_ROLES_FILE} cannot be read: {error}", "choose again").text
        if local.other_network(self.home) is not None:  # It was joined in a terminal since.
            self.roles.discard("trial")
        if self.roles:
            self.begin("Starting what ran here before", start_all)

    async def start(self, role: Role, *options: str) -> None:
        """Start a process unless it runs, and remember its role once it has started. Raises ChildFailed."""
        if role == "trial":
            await self._end_waiting_node()
            await self._leave_if_removed()
        await self._launch(role, *options)
        if role == "node":
            await self._wait_for_node()
        self._save(self.roles | {role})

    async def _launch(self, role: Role, *options: str) -> None:
        """Start a process unless it runs. A node is not waited for, since it may wait for the founder for days."""
        if self._is_alive(role) or self.is_running(role):
            return
        await self._end_child(role)
        if role == "trial" and self._idle_trial_node.exists():
            move_durably(self._idle_trial_node, self.home / _TRIAL_NODE)
        if role == "node" and (self.folder / _WAITING_INVITE).exists():
            display_name = (self.folder / _WAITING_NAME).read_text(encoding="utf-8")
            options = str(self.folder / _WAITING_INVITE), *self._join_options(display_name)
        stack = AsyncExitStack()
        context = open_child(role, [*_COMMANDS[role], *options], self.home, waits=role != "node")
        self._children[role] = (await stack.enter_async_context(context), stack)

    async def _wait_for_node(self) -> None:
        """Wait until the node is ready, or waits for its chain or its GPU. Raises ChildFailed if it exits."""
        process = NodeProcess(self.home / "node")
        while self._is_alive("node"):
            if (record := process.find()) is not None and record.facts:
                return
            await trio.sleep(POLL_INTERVAL_S)
        if "node" in self._children and not self.is_running("node"):
            problem = last_error(self._children["node"][0].log).after("the node did not start")
            await self._end_child("node")
            raise problem.as_error(ChildFailed)

    def _is_alive(self, role: Role) -> bool:
        return role in self._children and self._children[role][0].process.poll() is None

    def on_connected(self) -> None:
        """Drop what a removal or a late join has left, once the home is a member. A stopped node starts again."""
        (self.folder / _WAITING_INVITE).unlink(missing_ok=True)
        if not self.was_removed:
            return
        self.was_removed = False
        self._failure = ""
        if "node" in self.roles and not self.activity:
            self.begin("Starting the node again", partial(self._launch, "node"))

    async def _end_removed_node(self) -> None:
        """Stop sharing with the group that has removed this home. The next network needs a new choice."""
        await self._end_child("node")
        self._save(self.roles - {"node"})
        write_atomically(self.folder / _STOPPED_FILE, b"")
        self.was_removed = False

    async def _end_waiting_node(self) -> None:
        """Give up a join that waits for its founder, because the owner has chosen something else."""
        if (self.folder / _WAITING_INVITE).exists():
            await self._end_child("node")
            self._save(self.roles - {"node"})
            (self.folder / _WAITING_INVITE).unlink()

    async def _leave_if_removed(self) -> None:
        if self.is_removed:
            await self._end_removed_node()
            forget_membership(self.home)
            self.is_removed = False
            self.has_network = False

    async def create_group(self, *options: str) -> None:
        await self._end_waiting_node()
        await self._leave_if_removed()
        await self.start("network", *options)
        if joined_invite(self.home) is None:  # The history of another network, such as a trial, has kept the home out.
            await self._end_child("network")
            await trio.to_thread.run_sync(self._switch_to_own_group)
            await self.start("network")

    def _switch_to_own_group(self) -> None:
        """Join the home's stopped network. The operator's token serves until its next start stores the home's own."""
        folder = NetworkFolder.of(self.home)
        state = folder.load()
        token = "" if state is None else state.operator_token
        join_network(self.home, folder.path / CURRENT_INVITE, verify=False, switch=True, get_token=lambda: token)

    async def stop_sharing(self) -> None:
        self._save(self.roles - {"node"})
        write_atomically(self.folder / _STOPPED_FILE, b"")
        await self._run("down", "--name", "node")
        await self._end_child("node")

    async def end_trial(self) -> None:
        self._save(self.roles - {"trial"})
        await self._end_child("trial")
        self.network_left.set()
        if (self.home / _TRIAL_NODE).exists() and not self.is_running("trial"):
            move_durably(self.home / _TRIAL_NODE, self._idle_trial_node)

    async def join(self, invite: bytes, display_name: str, *, share: bool) -> None:
        """Join an invite's network. If it is off and this machine is shared, the node waits for it and then joins."""
        was_removed = self.was_removed
        has_joined = False
        await self._end_waiting_node()
        with TemporaryDirectory(dir=self.folder) as folder:
            path = Path(folder, "pasted.invite")
            write_atomically(path, invite, mode=0o600)
            try:
                await self._run("network", "join", str(path), *self._join_options(display_name))
                has_joined = True
            except _NetworkOff:
                if not share:
                    raise
                write_atomically(self.folder / _WAITING_NAME, display_name.encode())
                move_durably(path, self.folder / _WAITING_INVITE)
        if was_removed:
            await self._end_removed_node()
        if has_joined:
            self.is_removed = False
        if share:
            await self.start("node")

    def _join_options(self, display_name: str) -> list[str]:
        may_switch = self.is_removed or (self.has_ended_trial and local.other_network(self.home) is None)
        return [f"--display-name={display_name}", *["--switch"] * may_switch]

    async def stop_gracefully(self, report: Callable[[str], None]) -> None:
        """Stop the node and then the group's chain as Ctrl-C does, and wait for each. The caller limits the time.

        Their standard input stays open, because a child takes its end for the parent's death and exits in seconds.
        """

        async def stop_child(role: Role, text: str, *, is_stopping: bool = False) -> None:
            if role not in self._children or (process := self._children[role][0].process).poll() is not None:
                return
            if not is_stopping:  # A second signal would abort it.
                process.terminate()
            with suppress(OSError):  # Ctrl-C also ends the reader of a pipe.
                report(f"{text}; Ctrl-C ends the wait")
            while process.poll() is None:  # noqa: ASYNC110 -- a Popen has no event
                await trio.sleep(POLL_INTERVAL_S)
            await self._end_child(role)

        node = NodeProcess(self.home / "node")
        record = node.find()
        text = f"waiting up to {LEAVING_S + node.drain_s():.0f} s for the node to save its work and finish its claims"
        await stop_child("node", text, is_stopping=record is not None and record.phase == "stopping")
        await stop_child("network", "waiting for the group's chain to stop")

    async def aclose(self) -> None:
        """End the remaining processes within seconds, even if the caller is cancelled."""
        for role in reversed(_COMMANDS):
            await self._end_child(role)

    async def _end_child(self, role: Role) -> None:
        if role in self._children:
            _, stack = self._children.pop(role)
            await stack.aclose()
        if role == "trial" and (self.home / _TRIAL_NODE).exists() and not self.is_running(role):
            local.forget_local_settings(self.home)  # A killed process leaves them behind.

    async def _run(self, *arguments: str) -> None:
        result = await trio.run_process(
            [sys.executable, "-P", "-m", "cyxnode.cli.main", "--log-format", "json", *arguments, "--json"],
            env=isolated_environment(self.home),
            stdout=subprocess.DEVNULL,
            capture_stderr=True,
            check=False,
        )
        if result.returncode:
            crash = Problem.with_fix(f"`cyxnode {arguments[0]}` ended with status {result.returncode}", "try again")
            is_off = result.returncode == ChainUnreachable.exit_code
            raise (logged_failure(result.stderr) or crash).as_error(_NetworkOff if is_off else ChildFailed)

    def _save(self, roles: set[Role]) -> None:
        write_atomically(self.folder / _ROLES_FILE, msgspec.json.encode(sorted(roles)))
        self.roles = roles
