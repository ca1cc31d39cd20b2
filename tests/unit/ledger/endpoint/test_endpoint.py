"""The local chain behind a public endpoint, through JSON-RPC in virtual time."""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from pathlib import Path

import pytest
import trio
from solders.system_program import TransferParams, transfer

from cyxnode.ledger.client.sender import sign
from cyxnode.ledger.contracts.layout import LOCAL_PROGRAM_ID
from cyxnode.ledger.endpoint.behavior import EndpointBehavior, parse_behavior
from cyxnode.ledger.endpoint.endpoint import PublicEndpoint
from cyxnode.ledger.endpoint.snapshots import ARCHIVED_SLOTS_MAX
from cyxnode.ledger.endpoint.subscriptions import LeveledSubscriptions
from cyxnode.ledger.endpoint.version_1 import send_version_1
from cyxnode.ledger.local.faucet import airdrop, fund_purse
from cyxnode.ledger.local_chain import tick
from cyxnode.ledger.runtime.addresses import CLOCK_SYSVAR, SLOT_HASHES_SYSVAR
from cyxnode.ledger.runtime.sysvars import find_slot_hash, read_clock
from cyxnode.ledger.server.subscriptions import Subscriber
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.units import base58
from support.chain.ledger_world import SOL, founded, lamports_of, make_cluster, payment, wallet

ALICE = wallet("alice")
BOB = wallet("bob")
PROCESSED, CONFIRMED, FINALIZED = ({"commitment": level} for level in ("processed", "confirmed", "finalized"))
BASE64 = {"encoding": "base64"}


class Chain:
    def __init__(self, behavior, cluster=None, seed=1):
        self.cluster = cluster or make_cluster()
        self.endpoint = PublicEndpoint(self.cluster, parse_behavior(behavior), seed)

    def advance(self, slots):
        for _ in range(slots):
            self.cluster.advance(self.cluster.unix_s)

    async def post(self, method, *params, address="10.0.0.1"):
        body = json.dumps({"jsonrpc": "2.0", "id": 7, "method": method, "params": params})
        return await self.endpoint.post(address, body.encode())

    async def answer(self, method, *params):
        return json.loads((await self.post(method, *params)).body)

    async def result(self, method, *params):
        answer = await self.answer(method, *params)
        assert "result" in answer, answer
        return answer["result"]

    async def value(self, method, *params):
        return (await self.result(method, *params))["value"]

    async def error(self, method, *params):
        return (await self.answer(method, *params))["error"]

    async def send(self, raw, level="processed", **options):
        options = {**BASE64, "preflightCommitment": level, **options}
        return await self.answer("sendTransaction", b64encode(raw).decode(), options)

    def fund(self, key=ALICE, lamports=SOL):
        return airdrop(self.cluster, bytes(key.pubkey()), lamports)

    def alice_pays(self, lamports, blockhash=None):
        gift = transfer(TransferParams(from_pubkey=ALICE.pubkey(), to_pubkey=BOB.pubkey(), lamports=lamports))
        return sign([gift], [ALICE], blockhash or self.cluster.latest_blockhash()[0])


@pytest.mark.parametrize("seed", range(4))
async def test_a_transfer_is_confirmed_after_one_or_two_slots_and_finalized_after_32(seed):
    chain = Chain("commitment", seed=seed)
    chain.advance(40)
    signature = chain.fund()
    alice = str(ALICE.pubkey())
    first_seen = {}
    for age in range(40):
        [status] = await chain.value("getSignatureStatuses", [signature])
        first_seen.setdefault(status["confirmationStatus"], age)
        for options in (PROCESSED, CONFIRMED, FINALIZED):
            assert await chain.value("getBalance", alice, options) == SOL * (options["commitment"] in first_seen)
        assert await chain.value("getBalance", alice) == SOL * ("finalized" in first_seen)
        assert bool(await chain.result("getTransaction", signature, CONFIRMED)) == ("confirmed" in first_seen)
        assert len(await chain.result("getSignaturesForAddress", alice, FINALIZED)) == ("finalized" in first_seen)
        chain.advance(1)
    assert first_seen in [{"processed": 0, "confirmed": age, "finalized": 32} for age in (1, 2)]


async def test_sysvars_blockhash_and_program_accounts_are_those_of_the_level():
    chain = Chain("commitment", await founded())
    chain.advance(40)
    cluster = chain.cluster
    program = base58(LOCAL_PROGRAM_ID)
    slot = cluster.slot
    blockhash = base58(cluster.latest_blockhash()[0])
    before = await chain.result("getProgramAccounts", program, {**BASE64, **PROCESSED})
    chain.advance(32)
    fund_purse(cluster, bytes(ALICE.pubkey()), 5, SOL)
    answer = await chain.result("getMultipleAccounts", [str(CLOCK_SYSVAR), str(SLOT_HASHES_SYSVAR)], BASE64)
    clock, hashes = (b64decode(account["data"][0]) for account in answer["value"])
    assert answer["context"]["slot"] == read_clock(clock)[0] == slot
    assert find_slot_hash(hashes, slot) is None
    live = cluster.account(bytes(SLOT_HASHES_SYSVAR)).data
    assert find_slot_hash(hashes, slot - 1) == find_slot_hash(live, slot - 1) is not None
    assert (await chain.value("getLatestBlockhash"))["blockhash"] == blockhash
    assert not await chain.value("isBlockhashValid", base58(cluster.latest_blockhash()[0]), CONFIRMED)
    assert sorted(map(str, await chain.result("getProgramAccounts", program, BASE64))) == sorted(map(str, before))
    assert len(await chain.result("getProgramAccounts", program, {**BASE64, **PROCESSED})) == len(before) + 1


async def test_preflight_sees_the_level_and_leaves_the_cluster_unchanged():
    chain = Chain("commitment")
    old_blockhash = chain.cluster.latest_blockhash()[0]
    chain.advance(40)
    chain.fund()
    chain.advance(2)
    refused = await chain.send(chain.alice_pays(SOL // 2), "confirmed")
    assert refused["error"]["data"]["err"] == "BlockhashNotFound"
    first, second = (chain.alice_pays(lamports, old_blockhash) for lamports in (SOL // 2, SOL // 2 + 1))
    assert (await chain.send(first, "finalized"))["error"]["data"]["err"] == "AccountNotFound"
    assert lamports_of(chain.cluster, ALICE.pubkey()) == SOL
    signature = (await chain.send(first, "confirmed"))["result"]
    assert (await chain.send(first, "confirmed"))["result"] == signature
    overdrawn = (await chain.send(second, "confirmed"))["result"]  # the confirmed balance still covers it
    assert "InstructionError" in (await chain.value("getSignatureStatuses", [overdrawn]))[0]["err"]
    assert lamports_of(chain.cluster, BOB.pubkey()) == SOL // 2
    chain.advance(2)
    assert (await chain.send(first, "confirmed"))["error"]["data"]["err"] == "AlreadyProcessed"


async def test_a_lagging_node_answers_from_its_slot_and_honours_min_context_slot():
    chain = Chain("lag=0.5")
    chain.advance(10)
    chain.fund()
    tip = chain.cluster.slot
    alice = str(ALICE.pubkey())
    answers = [await chain.result("getBalance", alice) for _ in range(60)]
    assert {(tip - one["context"]["slot"], one["value"]) for one in answers} == {
        (0, SOL),
        *((n, 0) for n in (1, 2, 3, 4)),
    }
    answers = [await chain.answer("getBalance", alice, {"minContextSlot": tip}) for _ in range(20)]
    assert {one["result"]["value"] if "result" in one else one["error"]["code"] for one in answers} == {SOL, -32016}


async def test_a_restarted_node_is_down_then_replays_older_slots_until_it_has_caught_up():
    chain = Chain("slot-ms=200")
    chain.advance(60)
    chain.fund()
    await chain.result("cyx_restartEndpoint")
    assert (await chain.post("getSlot")).status == 503
    chain.advance(15)
    assert await chain.result("getSlot") == chain.cluster.slot - 47
    assert await chain.value("getBalance", str(ALICE.pubkey())) == 0
    chain.advance(47)
    assert await chain.result("getSlot") == chain.cluster.slot


async def test_restarts_recur_and_the_archive_stays_bounded():
    chain = Chain("restarts=40,commitment")
    for _ in range(600):
        chain.fund()
        chain.advance(1)
    assert 4 <= chain.endpoint.stats.restarts <= 12
    assert len(chain.endpoint.archive.slots) == ARCHIVED_SLOTS_MAX


async def test_dropped_transactions_get_a_signature_and_follow_from_the_seed():
    async def landed(seed):
        chain = Chain("drops=0.5", seed=seed)
        answers = [await chain.send(payment(chain.cluster, BOB.pubkey(), SOL + n)) for n in range(20)]
        return [chain.cluster.transaction(answer["result"]) is not None for answer in answers]

    assert await landed(1) == await landed(1) != await landed(2)
    assert 3 < sum(await landed(1)) < 17


async def test_latency_delays_answers_and_landing_on_short_slots(autojump_clock, nursery):
    chain = Chain("latency=100,slot-ms")
    nursery.start_soon(tick, chain.cluster, lambda: 0)
    slot = chain.cluster.slot
    signature = (await chain.send(payment(chain.cluster, BOB.pubkey(), SOL)))["result"]
    assert (trio.current_time(), chain.cluster.transaction(signature)) == (0.1, None)
    await trio.sleep(2)
    assert chain.cluster.transaction(signature).slot - slot in (1, 2)
    assert chain.cluster.slot == slot + 10
    [sample] = await chain.result("getRecentPerformanceSamples", 5)
    assert sample["samplePeriodSecs"] / sample["numSlots"] == 0.2


async def test_an_address_gets_100_calls_in_10_s_and_40_of_one_method(autojump_clock):
    chain = Chain("rate-limit")
    for method, accepted in (("getSlot", 40), ("getHealth", 40), ("getVersion", 20)):
        replies = [await chain.post(method) for _ in range(41)]
        assert [reply.status for reply in replies] == [200] * accepted + [429] * (41 - accepted)
    assert replies[-1].headers["retry-after"] == "10"
    assert replies[0].headers["x-ratelimit-rps-remaining"] == "19"
    assert json.loads(replies[-1].body)["error"]["code"] == 429
    assert (await chain.post("getSlot", address="10.0.0.2")).status == 200
    assert (await chain.result("cyx_endpointStats"))["rate_limited"] == 23
    await trio.sleep(10)
    batch = [{"jsonrpc": "2.0", "id": n, "method": "getSlot"} for n in range(41)]
    assert (await chain.endpoint.post("10.0.0.1", json.dumps(batch).encode())).status == 429
    assert (await chain.endpoint.post("10.0.0.1", json.dumps(batch[:40]).encode())).status == 200


@pytest.mark.parametrize("method", ["getSignaturesForAddress", "getTransaction", "getProgramAccounts"])
async def test_an_address_gets_10_calls_of_a_costly_method(autojump_clock, method):
    chain = Chain("rate-limit")
    replies = [await chain.post(method) for _ in range(11)]
    assert [reply.status for reply in replies] == [200] * 10 + [429]
    assert replies[0].headers["x-ratelimit-method-limit"] == "10"


async def test_a_version_1_transaction_is_served_only_to_clients_that_ask_for_it():
    chain = Chain("version-1=1")
    chain.fund()
    await chain.send(chain.alice_pays(SOL // 2))
    balance = lamports_of(chain.cluster, ALICE.pubkey())
    chain.advance(1)
    signature = (await chain.result("getSignaturesForAddress", str(BOB.pubkey())))[0]["signature"]
    assert (await chain.error("getTransaction", signature, {"maxSupportedTransactionVersion": 0}))["code"] == -32015
    for encoding in ("json", "jsonParsed", "base64"):
        found = await chain.result(
            "getTransaction", signature, {"maxSupportedTransactionVersion": 1, "encoding": encoding}
        )
        assert (found["version"], found["meta"]["err"]) == (1, None)
    assert lamports_of(chain.cluster, ALICE.pubkey()) == balance


async def test_a_node_without_history_knows_only_recent_statuses():
    chain = Chain("no-history")
    signature = chain.fund()
    for call in (
        ("getTransaction", signature),
        ("getSignaturesForAddress", str(ALICE.pubkey())),
        ("getSignatureStatuses", [signature], {"searchTransactionHistory": True}),
    ):
        assert (await chain.error(*call))["code"] == -32011
    assert await chain.value("getSignatureStatuses", [signature]) != [None]
    chain.advance(301)
    assert await chain.value("getSignatureStatuses", [signature]) == [None]


async def test_program_accounts_and_large_or_frequent_airdrops_can_be_refused(autojump_clock):
    chain = Chain("no-program-accounts,small-airdrops")
    alice = str(ALICE.pubkey())
    assert (await chain.error("getProgramAccounts", alice))["code"] == -32010
    assert "at most 1 SOL" in (await chain.error("requestAirdrop", alice, 2 * SOL))["message"]
    assert [(await chain.post("requestAirdrop", alice, SOL)).status for _ in range(2)] == [200, 429]


@pytest.mark.parametrize(
    "body", [b"", b"\xff", b"[]", b"[1]", b"{}", b'{"method": 3}', b'{"method":"getSlot","id":1,"params":5}']
)
async def test_a_malformed_request_gets_an_error_and_counts_as_a_call(body):
    reply = await Chain("rate-limit,commitment").endpoint.post("10.0.0.1", body)
    assert b'"error"' in reply.body
    assert reply.headers["x-ratelimit-rps-remaining"] == "99"


async def test_subscribers_are_notified_when_a_change_reaches_their_level():
    chain = Chain("commitment")
    chain.advance(40)
    start = chain.cluster.slot
    notified = []
    subscriber = Subscriber(
        LeveledSubscriptions(chain.endpoint),
        lambda message: notified.append((chain.cluster.slot - start, json.loads(message)["params"])),
    )
    numbers = [
        subscriber.call("accountSubscribe", [str(ALICE.pubkey()), level]) for level in (PROCESSED, CONFIRMED, {})
    ]
    chain.fund()
    chain.advance(40)
    assert [params["subscription"] for _, params in notified] == numbers
    assert [age for age, _ in notified] in ([0, 1, 32], [0, 2, 32])
    assert {params["result"]["value"]["lamports"] for _, params in notified} == {SOL}
    subscriber.call("rootSubscribe", [])
    chain.advance(1)
    assert notified[-1][1]["result"] == chain.cluster.slot - 32


def test_behaviors_are_switched_on_alone_or_together():
    assert parse_behavior("lag") == EndpointBehavior(lag=0.25)
    public = parse_behavior("public, drops=0.5, rate-limit=0")
    assert (public.commitment, public.drops, public.rate_limit, public.restarts) == (True, 0.5, 0, 0)


@pytest.mark.parametrize(
    "text", ["", "lags", "lag=2", "lag=nan", "slot-ms=0", "slot-ms=0.5", "public=1", "no-history=0"]
)
def test_a_wrong_behavior_names_the_option(text):
    with pytest.raises(LocalError) as caught:
        parse_behavior(text)
    assert caught.value.field == "endpoint"


# Fields of Agave's answers that the local chain leaves out or null.
NOT_MODELLED = {"costUnits", "innerInstructions", "loadedAccountsDataSize", "fee"}


def assert_same_shape(real, ours, path=""):
    """Every field of the real answer is in ours with the same JSON type, and ours has no other."""
    if isinstance(real, dict) and isinstance(ours, dict):
        assert set(ours) - NOT_MODELLED == set(real) - NOT_MODELLED, path
        for name in set(real) - NOT_MODELLED:
            assert_same_shape(real[name], ours[name], f"{path}.{name}")
    elif isinstance(real, list) and isinstance(ours, list):
        for pair in zip(real, ours, strict=False):
            assert_same_shape(*pair, f"{path}[]")
    else:
        assert type(ours) is type(real) or (path.endswith("uiAmount") and None in (ours, real)), path


async def test_answers_have_the_shapes_that_agave_4_2_2_gave():
    """The file holds one answer of each shape that solana-test-validator 4.2.2 gave to the client of 156f1690."""
    lines = Path(__file__).with_name("agave-4.2.2.jsonl").read_text().splitlines()
    recorded = [json.loads(line) for line in lines]
    chain = Chain("commitment", await founded())
    cluster = chain.cluster
    alice = str(ALICE.pubkey())
    nobody = str(BOB.pubkey())
    blockhash = cluster.latest_blockhash()[0]
    finalized = chain.fund()
    version_1 = send_version_1(cluster, [bytes(ALICE.pubkey())], 1)
    chain.advance(40)
    confirmed = fund_purse(cluster, bytes(ALICE.pubkey()), 5, SOL)
    chain.advance(2)
    processed = chain.fund()
    of_accounts = {**BASE64, **CONFIRMED}
    of_transactions = {**BASE64, **CONFIRMED, "maxSupportedTransactionVersion": 0}
    sending = {**BASE64, "preflightCommitment": "confirmed"}
    raws = (
        cluster.transaction(confirmed).raw,
        chain.alice_pays(9 * SOL, blockhash),
        chain.alice_pays(SOL // 2, blockhash),
    )
    calls = [
        *(("getAccountInfo", name, of_accounts) for name in (alice, nobody)),
        *(
            ("getMultipleAccounts", [first, second], of_accounts)
            for first in (alice, nobody)
            for second in (alice, nobody)
        ),
        ("getGenesisHash",),
        ("getLatestBlockhash", CONFIRMED),
        ("getMinimumBalanceForRentExemption", 168),
        ("getProgramAccounts", base58(LOCAL_PROGRAM_ID), of_accounts),
        ("getRecentPrioritizationFees", [alice]),
        *(("getSignatureStatuses", [name]) for name in (processed, confirmed, finalized, "1" * 64)),
        ("getSignaturesForAddress", alice, CONFIRMED),
        *(("getTransaction", name, of_transactions) for name in (confirmed, version_1)),
        ("isBlockhashValid", base58(blockhash), CONFIRMED),
        *(("sendTransaction", b64encode(raw).decode(), sending) for raw in raws),
    ]
    ours = [(call[0], await chain.answer(*call)) for call in calls]
    for entry in recorded:
        real = entry["answer"]
        mismatches = []
        for method, answer in ours:
            if method == entry["call"]["method"]:
                try:
                    assert_same_shape(real, answer)
                    if "error" in real:
                        assert answer["error"]["code"] == real["error"]["code"]
                        assert answer["error"]["message"][:58] == real["error"]["message"][:58]
                    break
                except AssertionError as error:
                    mismatches.append(str(error)[:300])
        else:
            pytest.fail(f"{entry['call']['method']}: {mismatches}")
