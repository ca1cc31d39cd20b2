"""The client keeps within an endpoint's rate limit, alone and together with other clients and processes."""

from __future__ import annotations

import fcntl
import json

import pytest
import trio

from cyxnode.ledger.client.budget_store import BudgetStore, SharedBudgetStore
from cyxnode.ledger.client.json_rpc import JsonRpc
from cyxnode.ledger.client.policy import RateLimit, parse_rate_limit
from cyxnode.ledger.client.rate_limit import RateLimiter
from cyxnode.ledger.client.transport import HttpResponse
from cyxnode.ledger.endpoint.behavior import parse_behavior
from cyxnode.ledger.endpoint.endpoint import InMemoryTransport, PublicEndpoint
from cyxnode.protocol.errors import ChainRejected, ChainUnreachable, LocalError, RpcRefused
from support.chain.ledger_world import make_cluster

ORIGIN = "https://rpc.example"
GENESIS = HttpResponse(200, b'{"result": "11111111111111111111111111111111"}')


@pytest.fixture
def shared_folder(tmp_path, monkeypatch):
    """Budget files in a folder of the test's own, in virtual time."""
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    monkeypatch.setattr(SharedBudgetStore, "now", lambda _: trio.current_time())
    return tmp_path


class Scripted:
    def __init__(self, *replies):
        self.replies = list(replies)
        self.times = []

    async def post(self, body):
        self.times.append(trio.current_time())
        return self.replies.pop(0) if self.replies else GENESIS


class CongestedTransport(InMemoryTransport):
    """Delays the first requests, so that later ones reach the endpoint in the same window."""

    async def post(self, body):
        await trio.sleep(max(0, 6 - trio.current_time()))
        return await self.endpoint.post(self.address, body)


def limited(behavior="rate-limit,latency"):
    return PublicEndpoint(make_cluster(), parse_behavior(behavior), 1)


async def hammer(clients, seconds):
    async def poll(rpc, number):
        calls = [lambda: rpc.get_account(bytes([number]) * 32), rpc.genesis_hash, rpc.latest_blockhash]
        while True:
            await calls[number % 3]()

    with trio.move_on_after(seconds):
        async with trio.open_nursery() as nursery:
            for number, rpc in enumerate(clients):
                nursery.start_soon(poll, rpc, number)


async def test_processes_that_share_a_file_stay_within_the_limit_and_use_most_of_it(shared_folder, autojump_clock):
    endpoint = limited()
    stores = [SharedBudgetStore(ORIGIN) for _ in range(12)]
    await hammer([JsonRpc(InMemoryTransport(endpoint), "rpc", None, RateLimiter("auto", one)) for one in stores], 40)
    assert endpoint.stats.rate_limited == 0
    assert endpoint.stats.calls.total() > 0.75 * 400
    assert ORIGIN.encode() not in b"".join(file.read_bytes() for file in shared_folder.glob("*/*"))


async def test_requests_that_are_delayed_on_their_way_still_fit_the_window(autojump_clock):
    endpoint = limited()
    limiter = RateLimiter(RateLimit(100, 40))
    await hammer([JsonRpc(CongestedTransport(endpoint), "rpc", None, limiter) for _ in range(90)], 30)
    assert endpoint.stats.rate_limited == 0 and endpoint.stats.peak_calls_in_window > 80


async def test_an_endpoint_without_a_limit_is_neither_paced_nor_counted(shared_folder, autojump_clock):
    rpc = JsonRpc(InMemoryTransport(limited("lag=0")), "rpc", None, RateLimiter("auto", SharedBudgetStore(ORIGIN)))
    for _ in range(150):
        await rpc.slot()
    assert (trio.current_time(), rpc.poll_s, list(shared_folder.iterdir())) == (0, 0, [])


@pytest.mark.parametrize(("setting", "least_s", "most_s"), [("off", 0, 0), ("1000", 0, 0), ("auto", 15, 19)])
async def test_a_paid_endpoint_is_given_its_own_limit(setting, least_s, most_s, autojump_clock):
    rpc = JsonRpc(Scripted(), "rpc", None, RateLimiter(parse_rate_limit(setting), assume_public=True))
    for _ in range(60):
        await rpc.genesis_hash()
    assert least_s <= trio.current_time() <= most_s


async def test_reads_and_statuses_that_wait_together_share_a_call(autojump_clock):
    endpoint = limited()
    rpc = JsonRpc(InMemoryTransport(endpoint), "rpc")
    await rpc.genesis_hash()
    results = {}

    async def read(address):
        results[address] = await rpc.get_account(address)

    faucet = bytes(endpoint.cluster.faucet.pubkey())
    async with trio.open_nursery() as nursery:
        for address in (faucet, *(bytes([number]) * 32 for number in range(100, 249))):
            nursery.start_soon(read, address)
            nursery.start_soon(rpc.status, "1" * 64)
    assert [address for address, account in results.items() if account] == [faucet]
    assert endpoint.stats.calls.total() <= 7, endpoint.stats.calls


async def test_a_read_is_answered_although_the_task_that_ran_its_batch_was_cancelled(autojump_clock):
    rpc = JsonRpc(InMemoryTransport(limited()), "rpc")

    async def impatient():
        with trio.move_on_after(0.01):
            await rpc.get_account(bytes(32))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(impatient)
        await trio.sleep(0.001)
        assert (await rpc.time()).slot > 0


@pytest.mark.parametrize(
    ("headers", "waited_s"),
    [
        ({"retry-after": "7"}, 7),
        ({"retry-after": "Mon, 01 Jan 2024 00:00:09 GMT", "date": "Mon, 01 Jan 2024 00:00:00 GMT"}, 9),
        ({"retry-after": "soon"}, 1),
        ({"retry-after": "nan"}, 1),
        ({}, 1),
    ],
)
async def test_retry_after_holds_back_every_client_of_the_budget(headers, waited_s, autojump_clock):
    transport = Scripted(HttpResponse(429, b"", headers))
    store = BudgetStore()
    first, second = (JsonRpc(transport, "rpc", None, RateLimiter("auto", store)) for _ in range(2))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(first.genesis_hash)
        await trio.sleep(0.5)
        await second.genesis_hash()
    assert transport.times[1:] == pytest.approx([waited_s] * 2, abs=0.1)
    assert second.poll_s > 0, "it is limited from now on"


async def test_endless_429s_end_in_an_error_that_names_the_setting(autojump_clock):
    with pytest.raises(ChainUnreachable, match="--rpc-rate-limit"):
        await JsonRpc(Scripted(*[HttpResponse(200, b'{"error": {"code": 429}}')] * 9), "rpc").genesis_hash()


@pytest.mark.parametrize(
    "reply",
    [
        HttpResponse(429, b'{"error": {"code": 429, "message": "Use the web faucet."}}', {"retry-after": "86400"}),
        HttpResponse(429, b"Use the web faucet."),
        HttpResponse(200, b'{"error": {"code": 429, "message": "Use the web faucet."}}'),
        HttpResponse(200, b'{"error": {"code": -32603, "message": "Use the web faucet."}}'),
    ],
)
async def test_a_faucets_refusal_shows_its_message_and_holds_nobody_back(reply, autojump_clock):
    rpc = JsonRpc(Scripted(GENESIS, reply), "rpc")
    await rpc.genesis_hash()
    with pytest.raises(ChainRejected, match="faucet of rpc refuses: Use the web faucet"):
        await rpc.request_airdrop(bytes(32), 1)
    await rpc.genesis_hash()
    assert trio.current_time() == 0


async def test_an_airdrop_waits_for_a_short_limit(autojump_clock):
    replies = HttpResponse(429, b"", {"retry-after": "2"}), HttpResponse(200, b'{"result": "signature"}')
    assert await JsonRpc(Scripted(*replies), "rpc").request_airdrop(bytes(32), 1) == "signature"


async def test_a_method_with_a_limit_of_zero_is_refused_and_holds_nobody_back(autojump_clock):
    transport = Scripted(GENESIS, HttpResponse(429, b"", {"retry-after": "10", "x-ratelimit-method-limit": "0"}))
    rpc = JsonRpc(transport, "rpc")
    with pytest.raises(RpcRefused, match="does not serve getProgramAccounts"):
        await rpc.get_program_accounts(bytes(32), tag=1, size=1)
    await rpc.genesis_hash()
    assert trio.current_time() == 0


@pytest.mark.parametrize("fault", ["damaged", "locked", "foreign folder"])
async def test_a_budget_file_that_cannot_be_used_stops_nobody(fault, shared_folder, autojump_clock):
    def client():
        return JsonRpc(Scripted(), "rpc", None, RateLimiter(RateLimit(100, 40), SharedBudgetStore(ORIGIN)))

    await client().genesis_hash()
    [lock_file] = shared_folder.glob("*/*.lock")
    file = lock_file.with_suffix("")
    with lock_file.open("r+b") as opened:
        if fault == "locked":
            fcntl.flock(opened, fcntl.LOCK_EX)
        elif fault == "damaged":
            file.write_bytes(json.dumps({"calls": 5}).encode())
        else:
            file.parent.chmod(0o777)
        before = file.read_bytes()
        assert await client().genesis_hash() == bytes(32)
        assert (file.read_bytes() == before) == (fault != "damaged")


@pytest.mark.parametrize("text", ["", "0", "-5", "10,20", "10/s", "1.5", "100,40,3", "many", "٣"])
def test_an_invalid_rate_limit_is_refused(text):
    with pytest.raises(LocalError, match=r"rpc-rate-limit: .*fix"):
        parse_rate_limit(text)


def test_valid_rate_limits_are_parsed():
    results = [parse_rate_limit(text) for text in ("OFF", " auto", "500", "100, 40")]
    assert results == ["off", "auto", RateLimit(500, 500), RateLimit(100, 40)]
