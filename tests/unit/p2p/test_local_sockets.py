"""Without Unix sockets, the processes of a user meet on a loopback port that admits nobody else."""

import socket
from types import SimpleNamespace

import pytest
import trio

from cyxnode.p2p.sharing import local_sockets
from cyxnode.p2p.sharing.channel import Channel, connect, listen
from cyxnode.p2p.sharing.messages import StreamFrame
from cyxnode.protocol.errors import PeerUnreachable


@pytest.fixture
async def served(tmp_path, nursery, monkeypatch):
    """The frames that an echo server at `host.sock` has received."""
    names = {name: getattr(socket, name) for name in ("AF_INET", "SOCK_STREAM", "SOMAXCONN")}
    monkeypatch.setattr(local_sockets, "socket", SimpleNamespace(**names))
    frames = []

    async def echo(channel):
        frames.append(await channel.receive())
        await channel.send(frames[-1])

    await nursery.start(listen, tmp_path / "host.sock", echo)
    return frames


def port_of(path):
    return int.from_bytes(path.read_bytes()[-2:], "big")


async def test_a_process_that_can_read_the_file_is_served(served, tmp_path):
    assert (tmp_path / "host.sock").stat().st_mode == 0o100600
    with await connect(tmp_path / "host.sock") as channel:
        await channel.send(StreamFrame(b"hello"))
        assert await channel.receive() == StreamFrame(b"hello")


async def test_a_caller_without_the_secret_is_not_served(served, tmp_path):
    stream = await trio.open_tcp_stream("127.0.0.1", port_of(tmp_path / "host.sock"))
    await stream.send_all(bytes(local_sockets.SECRET_BYTES))
    with Channel(stream) as channel, pytest.raises(PeerUnreachable):
        await channel.send(StreamFrame(b"hello"))
        await channel.receive()
    assert not served


async def test_a_listener_without_the_secret_is_not_trusted(served, tmp_path):
    record = bytearray((tmp_path / "host.sock").read_bytes())
    record[local_sockets.SECRET_BYTES] ^= 1
    (tmp_path / "stale.sock").write_bytes(record)
    with pytest.raises(PeerUnreachable, match="another program listens"):
        await connect(tmp_path / "stale.sock")
