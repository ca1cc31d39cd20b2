"""A private chain over real HTTP. Clients on other loopback addresses than the server's stand for other machines."""

import json
import socket
from base64 import b64encode
from contextlib import ExitStack, asynccontextmanager, closing
from http.client import HTTPConnection
from types import SimpleNamespace

import httpx2
import pytest
import trio
from solders.hash import Hash
from solders.keypair import Keypair
from solders.message import Message
from solders.pubkey import Pubkey
from solders.transaction import Transaction

from cyxnode.client.network.funding import top_up
from cyxnode.common.http_server import open_listeners, url_of
from cyxnode.ledger.client.http import HttpTransport
from cyxnode.ledger.client.json_rpc import JsonRpc
from cyxnode.ledger.client.ledger import LedgerClient
from cyxnode.ledger.deployment import loader
from cyxnode.ledger.deployment.founding import PLACE_STAKE, program_elf
from cyxnode.ledger.deployment.grant import grant_instructions
from cyxnode.ledger.deployment.mint import mint_key
from cyxnode.ledger.deployment.network import DeploymentPlan, NetworkTerms
from cyxnode.ledger.private import endpoint
from cyxnode.ledger.private.access import ANYBODY, INVITEE, ChainAccess
from cyxnode.ledger.private.chain import open_private_chain
from cyxnode.ledger.private.quotas import MemberLimits
from cyxnode.ledger.runtime.addresses import LOADER_PROGRAM, local_keypair, program_data_address
from cyxnode.protocol.contract.instructions import CheckIn, Deposit, Stake
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.errors import ChainRejected, LocalError
from cyxnode.protocol.pool_ids import pool_id
from support.chain.ledger_world import CYX, SOL
from support.harness.patience import HANG_S
from support.network.invite_world import served

TOKEN = "0123456789abcdef"
CALLERS = {TOKEN: ANYBODY, "ann": "ann", "ben": "ben", "invite": INVITEE}
POOL = pool_id("float32")


def new_plan():
    return DeploymentPlan(
        Keypair(), Keypair(), program_elf(), NetworkTerms(None, KeyPair.generate().node_id, PLACE_STAKE)
    )


def running(folder, plan):
    async def serve(task_status):
        listeners = await open_listeners("127.0.0.1", 0, field="port")
        access = ChainAccess(CALLERS)
        async with open_private_chain(folder, plan, MemberLimits(faucet_per_home=2_000 * CYX), access, listeners):
            origin = url_of(listeners)
            task_status.started(
                SimpleNamespace(origin=origin, url=f"{origin}/invite/{TOKEN}", plan=plan, access=access)
            )
            await trio.sleep_forever()

    return served(serve)


@pytest.fixture(scope="module")
def chain(tmp_path_factory):
    with running(tmp_path_factory.mktemp("private"), new_plan()) as chain:
        yield chain


def post(url, body, source="127.0.0.2", **options):
    with httpx2.Client(transport=httpx2.HTTPTransport(local_address=source, verify=False), timeout=HANG_S) as client:
        return client.post(url, json=body, **options)


def request(method, *params):
    return {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}


def call(chain, method, *params, **options):
    return post(chain.url, request(method, *params), **options).json()


@asynccontextmanager
async def member(chain, source, key=None, token=TOKEN):
    async with httpx2.AsyncHTTPTransport(local_address=source, verify=False) as pool:
        rpc = JsonRpc(HttpTransport(pool, f"{chain.origin}/invite/{token}"), "chain")
        key = key or KeyPair.generate()
        yield rpc, LedgerClient(rpc, key, bytes(chain.plan.program.pubkey())), key


async def register(chain, token, source, key=None):
    async with member(chain, source, key, token) as (rpc, ledger, key):
        await top_up(rpc, ledger, key.node_id)
        await ledger.submit(Deposit(100 * CYX, 0), Stake(100 * CYX), CheckIn(POOL, 1_000))


@pytest.mark.parametrize("path", ["", "/", "/invite/", f"/invite/{TOKEN[:-1]}", f"/invite/{TOKEN}0"])
def test_a_request_without_a_valid_token_gets_401(chain, path):
    assert post(chain.origin + path, request("getSlot")).status_code == 401


def test_a_private_chain_uses_no_shared_or_well_known_keys(chain, tmp_path):
    def accounts(chain, owner, size):
        options = {"encoding": "base64", "dataSlice": {"offset": 0, "length": size}}
        return call(chain, "getProgramAccounts", str(owner), options, source="127.0.0.1")["result"]

    funded = {one["pubkey"] for one in accounts(chain, Pubkey.default(), 0)}
    with running(tmp_path, new_plan()) as other:
        assert not funded & {one["pubkey"] for one in accounts(other, Pubkey.default(), 0)}

    async def upgrade_authorities():
        async with member(chain, "127.0.0.1") as (rpc, _, _):
            addresses = [bytes(Pubkey.from_string(one["pubkey"])) for one in accounts(chain, LOADER_PROGRAM, 0)]
            found = [loader.read_program_data(await rpc.get_account(address)) for address in addresses]
            return {data.authority for data in found if data is not None}

    assert trio.run(upgrade_authorities) == {None, bytes(chain.plan.payer.pubkey())}
    for role in ("faucet", "mint", "treasury", "contracts"):
        assert call(chain, "getBalance", str(local_keypair(role).pubkey()))["result"]["value"] == 0


def test_an_unsigned_grant_does_not_land_even_after_a_simulation(chain):
    authority = chain.plan.payer
    receiver = Keypair().pubkey()
    mint = mint_key(authority, chain.plan.program.pubkey()).pubkey()
    instructions = grant_instructions(authority.pubkey(), mint, receiver, micro_cyx=CYX, lamports=SOL)
    blockhash = call(chain, "getLatestBlockhash")["result"]["value"]["blockhash"]
    unsigned = Transaction.new_unsigned(
        Message.new_with_blockhash(instructions, authority.pubkey(), Hash.from_string(blockhash))
    )
    text = b64encode(bytes(unsigned)).decode()
    options = {"encoding": "base64"}
    assert call(chain, "simulateTransaction", text, options)["result"]["value"]["err"] is None
    for skip in (False, True):
        assert "error" in call(chain, "sendTransaction", text, options | {"skipPreflight": skip})
    assert call(chain, "getBalance", str(receiver))["result"]["value"] == 0
    account_options = {"accounts": {"addresses": [str(receiver)]}}
    assert (
        "no accounts from a simulation"
        in call(chain, "simulateTransaction", text, options | account_options)["error"]["message"]
    )


@pytest.mark.parametrize("method", ["cyx_fundPurse", "cyx_info", "slotSubscribe", "getBlock"])
def test_only_listed_methods_are_served(chain, method):
    assert call(chain, method, str(Keypair().pubkey()), 1, 1)["error"]["code"] == -32601


def test_requests_and_answers_are_bounded(chain):
    assert len(post(chain.url, [request("getSlot")] * 16).json()) == 16
    assert post(chain.url, [request("getSlot")] * 17).status_code == 413
    assert post(chain.url, request("getSlot", "x" * 33_000)).status_code == 413
    code = [str(program_data_address(chain.plan.program.pubkey()))] * 100
    assert "hold more than" in call(chain, "getMultipleAccounts", code, {"encoding": "base64"})["error"]["message"]
    upgrade = {"connection": "upgrade", "upgrade": "websocket", "sec-websocket-version": "13"}
    upgrade["sec-websocket-key"] = b64encode(bytes(16)).decode()
    assert httpx2.get(chain.url, headers=upgrade, timeout=HANG_S, trust_env=False, verify=False).status_code == 403


def test_a_costly_client_is_slowed_down_and_others_are_not(chain, monkeypatch):
    monkeypatch.setattr(endpoint, "SENT_BYTES_PER_S", 100)  # so that one large answer leaves a long debt
    large = request("getAccountInfo", str(program_data_address(chain.plan.program.pubkey())), {"encoding": "base64"})
    first, second = post(chain.url, [large, large], "127.0.0.3").json()
    assert ("result" in first, second["error"]["code"]) == (True, 429)
    refused = post(chain.url, request("getSlot"), "127.0.0.3")
    assert refused.status_code == 429
    assert int(refused.headers["retry-after"]) > 0
    assert "result" in call(chain, "getSlot", source="127.0.0.4")


def test_the_time_budget_refills():
    budget = endpoint.TimeBudget()
    budget.charge("a", 2.0, 100.0)
    assert budget.wait_s("a", 100.0) == 0
    budget.charge("a", 1.0, 100.0)
    assert [budget.wait_s("a", now_s) for now_s in (100.0, 104.0, 105.0)] == pytest.approx([5, 1, 0])


def test_one_address_cannot_take_all_connections(chain):
    server = ("127.0.0.1", int(chain.origin.rpartition(":")[2]))
    with ExitStack() as stack:
        connections = [
            stack.enter_context(socket.create_connection(server, HANG_S, ("127.0.0.5", 0))) for _ in range(64)
        ]
        for connection in connections:  # each has been accepted once it has answered
            connection.sendall(f"POST /invite/{TOKEN} HTTP/1.1\r\nhost: a\r\ncontent-length: 1\r\n\r\n1".encode())
            assert connection.recv(12) == b"HTTP/1.1 200"
        assert stack.enter_context(socket.create_connection(server, HANG_S, ("127.0.0.5", 0))).recv(1) == b""
        assert "result" in call(chain, "getSlot", source="127.0.0.6")


def test_a_proxy_on_the_chains_machine_is_not_exempt(chain):
    def ask(**options):
        return call(chain, "cyx_requestTokens", str(Keypair().pubkey()), 1, source="127.0.0.1", **options)

    assert all("result" in ask(headers={"x-forwarded-for": f"10.0.0.{at}"}) for at in range(40))
    assert "per home" in ask(headers={"x-forwarded-for": "10.0.0.99"})["error"]["message"]
    assert "result" in ask()


def test_the_invite_of_a_closed_network_neither_spends_nor_lists_accounts(chain):
    url = f"{chain.origin}/invite/invite"
    assert "result" in post(url, request("getGenesisHash")).json()
    for method in ("sendTransaction", "requestAirdrop", "cyx_requestTokens", "getProgramAccounts"):
        assert "an invite only enrols" in post(url, request(method)).json()["error"]["message"]


@pytest.mark.parametrize("has_begun_request", [False, True])
def test_a_revoked_token_loses_its_open_connection(chain, has_begun_request):
    chain.access.replace(CALLERS | {"cai": "cai"})
    with closing(HTTPConnection(chain.origin.removeprefix("http://"), timeout=HANG_S)) as connection:
        connection.request("POST", "/invite/cai", json.dumps(request("getSlot")))
        assert "result" in json.load(connection.getresponse())
        raw = b"POST /invite/cai HTTP/1.1\r\nhost: a\r\ncontent-length: 1\r\n\r\n1"
        split = -1 if has_begun_request else 0
        connection.sock.sendall(raw[:split])
        assert "result" in call(chain, "getSlot")  # The server has had time to read the first part.
        chain.access.replace(CALLERS)
        connection.sock.sendall(raw[split:])
        with connection.sock.makefile("rb") as stream:
            assert stream.read().startswith(b"HTTP/1.1 401")


def test_the_limits_count_homes_at_any_address_and_survive_a_restart(tmp_path):
    plan = new_plan()
    third = KeyPair.generate()
    with running(tmp_path, plan) as chain:
        for _ in range(2):
            trio.run(register, chain, "ann", "127.0.0.8")
    with running(tmp_path, plan) as chain:
        for key in (third, None):
            with pytest.raises(ChainRejected, match="2 jurors per home"):
                trio.run(register, chain, "ann", "127.0.0.1", key)
        with pytest.raises(LocalError, match=r"at most 2,000 CYX per home.*cyxnode network grant"):
            trio.run(register, chain, "ann", "127.0.0.1")
        trio.run(register, chain, "ben", "127.0.0.8", third)

        async def jurors():
            async with member(chain, "127.0.0.1") as (_, ledger, _):
                return len((await ledger.roll(POOL)).places)

        assert trio.run(jurors) == 3


async def test_a_renewal_lands_without_a_simulation(chain, monkeypatch):
    async with member(chain, "127.0.0.1") as (rpc, ledger, key):
        await top_up(rpc, ledger, key.node_id)
        await ledger.submit(Deposit(100 * CYX, 0), Stake(100 * CYX), CheckIn(POOL, 1_000))
        monkeypatch.delattr(JsonRpc, "simulate")
        assert (await rpc.status(await ledger.submit(CheckIn(POOL, 1_000)))).confirmed
