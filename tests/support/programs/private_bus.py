"""A real dbus-daemon on a socket of its own, with a stand-in for logind and GNOME's session manager."""

from __future__ import annotations

import os
import subprocess
from contextlib import asynccontextmanager

import trio
from jeepney import HeaderFields, MatchRule, message_bus, new_error, new_method_return, new_signal
from jeepney.io.trio import open_dbus_connection

from cyxnode.node.sleep import bus
from cyxnode.node.sleep.bus import GNOME_SESSION, LOGIND
from support.harness.patience import HANG_S

CONFIG = """<busconfig><listen>unix:tmpdir=/tmp</listen><auth>EXTERNAL</auth><policy context="default">
<allow send_destination="*"/><allow receive_sender="*"/><allow own="*"/></policy></busconfig>"""


class PowerManager:
    """Grants all locks except those in `refused`. A lock's name is its mode and subject, as in "block sleep"."""

    def __init__(self, address, connection):
        self.address = address
        self.locks = []
        self.requests = []
        self.refused = set()
        self._connection = connection
        self._gnome_clients = set()
        self._changed = trio.Event()

    async def until(self, condition):
        with trio.fail_after(HANG_S):
            while not condition():
                await self._changed.wait()

    async def until_locks(self, *names):
        await self.until(lambda: set(self.locks) == set(names))

    async def announce_sleep(self, is_sleeping):
        await self._connection.send(new_signal(LOGIND, "PrepareForSleep", "b", (is_sleeping,)))

    async def serve(self, nursery):
        async for message in self._connection:
            member = message.header.fields.get(HeaderFields.member)
            if member == "Inhibit":
                await self._inhibit(message, nursery)
            elif member == "NameOwnerChanged" and message.body[1] in self._gnome_clients:
                self.locks.remove("gnome 4")
            self._notify()

    async def _inhibit(self, message, nursery):
        is_gnome = message.header.fields[HeaderFields.interface] == GNOME_SESSION.interface
        name = f"gnome {message.body[3]}" if is_gnome else f"{message.body[3]} {message.body[0]}"
        self.requests.append(name)
        if name in self.refused:
            await self._connection.send(new_error(message, "org.freedesktop.DBus.Error.AccessDenied"))
            return
        self.locks.append(name)
        if is_gnome:
            self._gnome_clients.add(message.header.fields[HeaderFields.sender])
            await self._connection.send(new_method_return(message, "u", (1,)))
            return
        reader, writer = os.pipe()
        nursery.start_soon(self._remove_when_closed, name, reader)
        try:
            await self._connection.send(new_method_return(message, "h", (writer,)))
        finally:
            os.close(writer)

    async def _remove_when_closed(self, name, reader):
        async with trio.lowlevel.FdStream(reader) as stream:
            await stream.receive_some()
        self.locks.remove(name)
        self._notify()

    def _notify(self):
        self._changed.set()
        self._changed = trio.Event()


@asynccontextmanager
async def open_private_bus(folder, monkeypatch):
    """Start the bus, and make it the system and session bus of this process and its children."""
    (folder / "bus.conf").write_text(CONFIG)
    command = ["dbus-daemon", f"--config-file={folder / 'bus.conf'}", "--nofork", "--print-address"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as daemon:  # noqa: ASYNC220
        try:
            address = daemon.stdout.readline().strip()
            monkeypatch.setenv("DBUS_SYSTEM_BUS_ADDRESS", address)
            monkeypatch.setenv("DBUS_SESSION_BUS_ADDRESS", address)
            monkeypatch.setattr(bus, "CONNECT_TIMEOUT_S", HANG_S)
            connection = await open_dbus_connection(address, enable_fds=True)
            async with connection, trio.open_nursery() as nursery:
                async with connection.router() as router:
                    await router.send_and_get_reply(message_bus.AddMatch(MatchRule(member="NameOwnerChanged")))
                    for service in LOGIND, GNOME_SESSION:
                        await router.send_and_get_reply(message_bus.RequestName(service.bus_name))
                manager = PowerManager(address, connection)
                nursery.start_soon(manager.serve, nursery)
                yield manager
                nursery.cancel_scope.cancel()
        finally:
            daemon.terminate()
