"""Runs the studio's gateway. While the network cannot be joined, it serves what the home has stored."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

import click
import trio

from ....cli.browser import has_browser, is_remote_shell, open_in_browser
from ....cli.options.serving import print_ready
from ....cli.sign_in import sign_in
from ....client.account import Account, find_account
from ....client.compose import check_network
from ....client.config import load_config
from ....client.network.admission import NotAMember
from ....client.network.membership import joined_invite
from ....client.requester.offline import OfflineSession, open_offline_session
from ....client.requester.removal import confirm_removal
from ....client.requester.session import JobSession, open_session
from ....common.http_server import serve_asgi, url_of
from ....common.text import plain
from ....ledger.client.routes import means_removed
from ....node.status.page.key import address_text, key_link
from ....protocol.errors import LocalError, TransientError
from ....protocol.units import MicroCyx
from ....scheduler.wire.supervision import plain_nursery
from ...auth.keys import Keys
from ...server import LIMITS
from ...studio.setup.home_setup import HomeSetup
from ...studio.setup.removal import end_open_runs
from ..gateway.keys import FOLDER
from ..gateway.server_record import ServerRecord
from ..gateway.serving import build_app
from ..gateway.session_keys import revoke_stale_keys
from .access import HOST, KEY_FILE, listen, owner_key
from .local import open_local_network
from .options import StudioOptions

FIRST_CHECK_TIMEOUT_S = 5.0  # A PC that is switched off does not answer at all, and must not hold the page up.
RECONNECT_INTERVAL_S = 3.0
RECONNECT_DELAY_MAX_S = 60.0  # after connections that fail although the network passes its checks
MEMBERSHIP_POLL_S = 0.5
REMOVAL_RETRY_S = 30.0  # while the founder's node does not confirm a removal
OTHER_SERVER_POLL_S = 0.2
NO_NETWORK = "this home has not joined a network; choose one on the studio's first screen"
NO_ANSWER = "the network's chain does not answer"
REMOVED = "this home was removed from its group; ask for a new invite"
_report = partial(click.echo, err=True)


async def serve(options: StudioOptions, budget: MicroCyx, stop: trio.Event) -> None:
    """Run the studio until `stop` is set. If the identity already runs a studio or a gateway, only open that one."""
    async with AsyncExitStack() as after_stop, plain_nursery() as nursery:
        server = _Server(options, budget, options.profile.identity()[1], nursery, nursery.cancel_scope)
        nursery.start_soon(server.stop_at, stop)
        await server.run(stop, after_stop)
        nursery.cancel_scope.cancel()


@dataclass(slots=True)
class _Server:
    """One run of the command.

    A stop cancels `stop_scope`. Once the studio is connected, that is only its gateway, which then still has the
    network to end its conversations.
    """

    options: StudioOptions
    budget: MicroCyx
    folder: Path
    nursery: trio.Nursery
    stop_scope: trio.CancelScope
    _listeners: list[trio.SocketListener] = field(default_factory=list)
    _has_greeted: bool = False
    _is_stopping: bool = False
    _reported_obstacle: str = ""
    _reconnect_delay_s: float = 0.0
    _setup: HomeSetup | None = None

    async def stop_at(self, stop: trio.Event) -> None:
        await stop.wait()
        self._is_stopping = True
        self.stop_scope.cancel()

    async def run(self, stop: trio.Event, after_stop: AsyncExitStack) -> None:
        """Serve until the stop. `after_stop` is closed outside `stop_scope`, so its callbacks can still wait."""
        record = ServerRecord(self.folder)
        while not record.claim():
            if url := record.url():
                _report("this identity's studio or gateway is already running, and keeps its options")
                await self._greet(url.replace("//0.0.0.0:", f"//{HOST}:").replace("//[::]:", "//[::1]:"))
                return
            await trio.sleep(OTHER_SERVER_POLL_S)
        after_stop.callback(record.release)
        revoke_stale_keys(Keys(self.folder / FOLDER))
        async with AsyncExitStack() as stack:
            stack.callback(record.withdraw)
            self._listeners = await listen(self.folder, self.options.port)
            for listener in self._listeners:
                stack.enter_context(listener.socket)
            owner_key(self.folder)  # A second command must find the key once it finds the address.
            record.publish(url_of(self._listeners))
            if self.options.local:
                account = await stack.enter_async_context(open_local_network(self.options.profile, _report))
                await self._serve_connected(account, trio.Event())
            else:
                self._setup = HomeSetup(self.folder, self.nursery, stop)
                after_stop.push_async_callback(self._setup.aclose)
                after_stop.push_async_callback(self._setup.stop_gracefully, _report)
                await self._follow_home(self._setup)

    async def _follow_home(self, setup: HomeSetup) -> None:
        """Serve on the home's network, and go offline if the connection fails, or the home leaves or is removed."""
        home = _HomeAccount(self.options.account, setup.home)
        setup.resume()
        obstacle = ""
        while True:
            await self._wait_for_network(home, setup, obstacle, self._reconnect_delay_s if obstacle else 0.0)
            obstacle = ""
            # The page may have begun to end the trial during the last check. If it begins that later, it sets
            # the new `network_left`.
            if setup.is_unsettled or home.has_changed():
                home.reload()
                continue
            setup.has_network = True
            setup.is_removed = False
            setup.network_left = trio.Event()
            try:
                await self._serve_connected(home.account, setup.network_left)
            except NotAMember:
                setup.is_removed = True
                obstacle = REMOVED
            except TransientError as error:
                setup.is_removed = means_removed(error, home.account.profile.rpc)
                obstacle = plain(str(error))
            if self._is_stopping:
                return
            self._reconnect_delay_s = min(max(2 * self._reconnect_delay_s, RECONNECT_INTERVAL_S), RECONNECT_DELAY_MAX_S)
            self.stop_scope = self.nursery.cancel_scope
            home.reload()

    async def _serve_connected(self, account: Account, network_left: trio.Event) -> None:
        connecting_scope = trio.CancelScope()
        port_released = trio.Event()

        async def cover_outage() -> None:
            """Serve offline if the chain stops answering, since a connection waits a long time for it to return."""
            if not self.options.local:
                with connecting_scope:
                    await _wait_for_outage(account)
                    async with self._serving_offline(account, NO_ANSWER):
                        await trio.sleep_forever()
            port_released.set()

        async with plain_nursery() as nursery:
            nursery.start_soon(cover_outage)
            async with open_session(account) as session:
                connecting_scope.cancel()
                await port_released.wait()
                self.stop_scope = session.nursery.cancel_scope
                await self._start_gateway(session)
                if self._setup is not None:
                    self._setup.on_connected()
                self._reported_obstacle = ""
                self._reconnect_delay_s = 0.0
                await network_left.wait()
                self.stop_scope.cancel()

    async def _wait_for_network(self, home: _HomeAccount, setup: HomeSetup, obstacle: str, delay_s: float) -> None:
        """Serve the stored runs until the home's network answers.

        `obstacle` is why a connection has just failed. The next check then waits for `delay_s`, or for a new setting.
        """
        if not obstacle:
            obstacle = NO_ANSWER
            with trio.move_on_after(FIRST_CHECK_TIMEOUT_S):
                obstacle = await _find_obstacle(home.account, setup)
        if not obstacle:
            return
        async with self._serving_offline(home.account, obstacle):
            while obstacle:
                with trio.move_on_after(max(delay_s, RECONNECT_INTERVAL_S)):
                    while not home.has_changed():  # noqa: ASYNC110 -- other processes write the files
                        await trio.sleep(MEMBERSHIP_POLL_S)
                delay_s = 0.0
                if home.has_changed():
                    home.reload()
                    setup.is_removed = False
                obstacle = await _find_obstacle(home.account, setup)

    @asynccontextmanager
    async def _serving_offline(self, account: Account, obstacle: str) -> AsyncIterator[None]:
        if obstacle != self._reported_obstacle:
            self._reported_obstacle = obstacle
            _report(f"warning: {obstacle}. The studio shows what is stored, and connects as soon as it can.")
        async with open_offline_session(account, obstacle) as session:
            await self._start_gateway(session)
            if self._setup is not None:
                session.nursery.start_soon(self._end_runs_if_removed, session, self._setup)
            yield

    async def _end_runs_if_removed(self, session: JobSession, setup: HomeSetup) -> None:
        while True:
            while not setup.is_removed:  # noqa: ASYNC110 -- the checks of the network set it
                await trio.sleep(MEMBERSHIP_POLL_S)
            try:
                if (invite := joined_invite(setup.home)) is not None and await confirm_removal(setup.home, invite):
                    return end_open_runs(session, Keys(self.folder / FOLDER), invite)
            except LocalError as error:
                _report(f"warning: the open runs could not be ended: {plain(str(error))}")
            await trio.sleep(REMOVAL_RETRY_S)

    async def _start_gateway(self, session: JobSession) -> None:
        """Serve for as long as a session lasts. It gets copies of the sockets, so the port stays open for the next."""
        app, _ = await build_app(session, self.options, self.budget, HOST, setup=self._setup)
        listeners = [trio.SocketListener(listener.socket.dup()) for listener in self._listeners]
        session.nursery.start_soon(serve_asgi, app, listeners, LIMITS)
        if not self._has_greeted:
            self._has_greeted = True
            self.nursery.start_soon(self._greet, url_of(listeners))
        elif not isinstance(session, OfflineSession):
            _report("connected to the network")

    async def _greet(self, url: str) -> None:
        """Print the address and open the browser. Only a terminal gets the key, since other output may be logged."""
        key = owner_key(self.folder)
        key_file = (self.folder / KEY_FILE).absolute()
        lines = [f"studio {address_text(url, key, key_file)}"]
        if is_remote_shell():
            port = urlsplit(url).port
            lines.append(f"to open it on your own computer, run there: ssh -N -L {port}:{HOST}:{port} USER@THIS_HOST")
        if self._listeners:
            lines.append("Ctrl-C stops it; runs, chats and drafts are kept")
        home = str(self.folder.parent.absolute())
        print_ready(self.options.as_json, "\n  ".join(lines), url=url, key_file=str(key_file), home=home)
        if self.options.browser and not self.options.as_json and has_browser():
            await sign_in(key_link(url, key), open_in_browser)


class _HomeAccount:
    """The account of the command's options, on whichever network its home has joined since the start."""

    def __init__(self, account: Account, home: Path) -> None:
        self.account = account
        self._first_account = account
        self._home = home
        self._membership = self._read_membership()

    def has_changed(self) -> bool:
        """Return whether the home has joined or left a network, or got a new invite, since it was last read."""
        return self._read_membership() != self._membership

    def reload(self) -> None:
        self._membership = self._read_membership()  # first, so that a change during the next lines is noticed
        first = self._first_account
        member = find_account(home=first.profile.home)
        profile = replace(first.profile, rpc=member.profile.rpc, program=member.profile.program)
        self.account = replace(first, profile=profile, bootstrap=member.bootstrap, faucet=first.faucet or member.faucet)

    def _read_membership(self) -> object:
        return load_config(self._home).network, joined_invite(self._home)


async def _wait_for_outage(account: Account) -> None:
    """Check the chain at intervals, and return once it fails or does not answer in time."""
    has_answered = True
    while has_answered:
        await trio.sleep(RECONNECT_INTERVAL_S)
        has_answered = False
        with trio.move_on_after(FIRST_CHECK_TIMEOUT_S), suppress(TransientError):
            await check_network(account)
            has_answered = True


async def _find_obstacle(account: Account, setup: HomeSetup) -> str:
    """Return why the network cannot be joined now, or "" if it can. Raises LocalError for a wrong setting."""
    setup.has_network = bool(account.bootstrap.bootstrap)
    if setup.is_unsettled:
        return "its network is starting"
    if setup.has_ended_trial and not setup.has_network:  # The peers in its journal are those of the trial.
        return NO_NETWORK
    try:
        await check_network(account)
    except TransientError as error:
        setup.is_removed |= means_removed(error, account.profile.rpc)
        return plain(str(error))
    except LocalError as error:
        if error.field != "bootstrap" or account.bootstrap.bootstrap:
            raise
        return NO_NETWORK
    return ""
