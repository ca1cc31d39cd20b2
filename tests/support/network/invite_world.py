"""Invites for tests, and a chain served from a thread so that blocking code can call it."""

from __future__ import annotations

import threading
from concurrent.futures import Future
from contextlib import contextmanager

import httpx2
import msgspec
import trio

from cyxnode.client.network.invite import Invite, sign_invite
from cyxnode.ledger.runtime.addresses import local_keypair
from cyxnode.p2p.peer_id import peer_id_text
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.units import base58
from support.harness.patience import HANG_S

AUTHORITY = KeyPair(local_keypair("faucet").secret())  # the upgrade authority of `chain run`
BOOTSTRAP = f"/ip4/127.0.0.1/tcp/4001/p2p/{peer_id_text(AUTHORITY.node_id)}"
SAMPLE = Invite(
    name='Zoë\'s "lab"',
    rpc="http://127.0.0.1:8899/invite/0123456789abcdef",
    genesis=base58(bytes([1] * 32)),
    program=base58(bytes([2] * 32)),
    mint=base58(bytes([3] * 32)),
    bootstrap=(BOOTSTRAP,),
    faucet=True,
    min_jurors=3,
    issued_at_s=1_800_000_000,
    authority=base58(AUTHORITY.node_id),
)


def rpc_call(url, method, *params, **options):
    """The HTTP response to one JSON-RPC call."""
    body = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
    return httpx2.post(url, json=body, trust_env=False, timeout=HANG_S, **options)


def invite_to(url):
    """Return a valid invite to the local chain at `url`."""
    info = rpc_call(url, "cyx_info").json()["result"]
    return msgspec.structs.replace(SAMPLE, rpc=url, **{key: info[key] for key in ("genesis", "program", "mint")})


def write_invite(path, invite, key=AUTHORITY, **changes):
    path.write_bytes(sign_invite(msgspec.structs.replace(invite, authority=base58(key.node_id), **changes), key))
    return path


@contextmanager
def served(serve):
    """Runs `serve`, which takes `task_status`, in a thread; yields what it starts with."""
    started = Future()
    stop = threading.Event()

    async def main():
        async with trio.open_nursery() as nursery:
            started.set_result(await nursery.start(serve))
            await trio.to_thread.run_sync(stop.wait)
            nursery.cancel_scope.cancel()

    def run():
        try:
            trio.run(main)
        except BaseException as error:
            if started.done():
                raise
            started.set_exception(error)

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield started.result(HANG_S)
    finally:
        stop.set()
        thread.join()
