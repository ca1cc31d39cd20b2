"""Tests the wallet commands on a real chain process: receiving, sending, depositing and staking."""

from __future__ import annotations

import json
import os
import pty
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import trio

from cyxnode.client.profile import load_key
from cyxnode.ledger.client.http import open_http_rpc
from cyxnode.ledger.client.ledger import LedgerClient
from cyxnode.ledger.contracts.layout import LOCAL_PROGRAM_ID
from cyxnode.ledger.runtime.addresses import LOCAL_MINT
from cyxnode.protocol.contract.instructions import CheckIn
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.limits.shared import MICRO
from cyxnode.protocol.pool_ids import pool_id
from cyxnode.protocol.units import base58
from support.harness.patience import HANG_S
from support.processes.commands import CYXNODE, assert_one_line, environment, in_process, ready_line, started

pytestmark = pytest.mark.slow
SOMEBODY = ("--bootstrap", "/ip4/127.0.0.1/tcp/9/p2p/12D3KooWSCm8AHpFgxJxVwgw5EhtNbWkT86KuUVHew5fGMoAZsZg")


class Chain:
    """A chain process, and the commands that talk to it."""

    def __init__(self, home: Path, rpc: str) -> None:
        self.home = home
        self.rpc = rpc

    def run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return in_process(self.home, *arguments, "--rpc", self.rpc)

    def wallet(self, *arguments: str) -> Any:
        """The JSON of a money command that succeeds: an object, or a list of them for the history."""
        result = self.run("wallet", *arguments, "--json")
        assert result.returncode == 0, result.stderr
        found = [json.loads(line) for line in result.stdout.splitlines()]
        return found if arguments[0] == "history" else found[0]

    def refused(self, field: str, *arguments: str) -> str:
        result = self.run(*arguments)
        assert_one_line(result, field, 2)
        return result.stderr

    def address(self, name: str) -> str:
        return base58(load_key(self.home / name / "key.json").node_id)

    def check_in(self, name: str, memory_mb: int = 8_000) -> None:
        """Register as a juror, as a running node does daily. This locks a part of the stake."""

        async def work() -> None:
            async with open_http_rpc(self.rpc) as rpc:
                ledger = LedgerClient(rpc, load_key(self.home / name / "key.json"), LOCAL_PROGRAM_ID)
                await ledger.submit(CheckIn(pool_id("float32"), memory_mb))

        trio.run(work)


@pytest.fixture(scope="module")
def chain(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Chain]:
    home = tmp_path_factory.mktemp("wallet")
    with started(home, "chain", "run", "--in-memory", "--port", "0", "--json", log=home / "chain.log") as process:
        yield Chain(home, ready_line(process)["url"])


def test_money_is_received_sent_and_listed_in_the_history(chain: Chain) -> None:
    assert chain.run("chain", "airdrop", "--cyx", "10").returncode == 0
    assert in_process(chain.home, "keygen", "--name", "bob").returncode == 0
    bob = chain.address("bob")
    sent = chain.wallet("send", bob, "2.5")
    assert sent["micro_cyx"] == 2_500_000 and sent["rent_lamports"] > 0 and sent["fee_lamports"] == 5_000
    assert sent["balance_micro_cyx"] == 7_500_000
    again = chain.wallet("send", bob, "2.5")
    assert again["rent_lamports"] == 0 and again["signature"] != sent["signature"]
    chain.wallet("send", bob, "0.25", "--sol")
    assert chain.wallet("balance", bob) == {
        "earnings": None,
        "address": bob,
        "micro_cyx": 5 * MICRO,
        "lamports": 250_000_000,
        "escrow": None,
        "locked_micro_cyx": 0,
        "open_contracts": [],
        "jobs": None,
    }
    newest, *_ = chain.wallet("history", "--name", "bob", "--limit", "1")
    assert newest["what"] == [f"received 0.250000000 SOL from {chain.address('requester')}"]
    (older,) = chain.wallet("history", bob, "--limit", "1", "--before", newest["signature"])
    assert older["signature"] == again["signature"] and older["micro_cyx"] == 2_500_000 and older["fee_lamports"] == 0
    output = chain.run("wallet", "history").stdout
    assert f"sent 2.500000 CYX to {bob}" in output and "-2.500000 CYX" in output and "(fee 0.000005000 SOL)" in output


def test_invalid_transfers_are_refused_before_sending(chain: Chain) -> None:
    bob = chain.address("bob")
    before = chain.wallet("balance")
    for field, amount in (("amount", "7.500001"), ("amount", "0")):
        chain.refused(field, "wallet", "send", bob, amount)
    assert "own address" in chain.refused("address", "wallet", "send", before["address"], "1")
    assert "a mint" in chain.refused("address", "wallet", "send", base58(LOCAL_MINT), "1")
    assert chain.wallet("balance") == before


def on_terminal(chain: Chain, answer: str, *arguments: str) -> int:
    """Run a command on a terminal, type `answer`, and return the exit code."""
    ours, theirs = pty.openpty()
    command = [*CYXNODE, *arguments, "--rpc", chain.rpc]
    with subprocess.Popen(command, stdin=theirs, stderr=subprocess.PIPE, env=environment(chain.home)) as process:
        os.write(ours, answer.encode())
        _, output = process.communicate(timeout=HANG_S)
    os.close(ours)
    os.close(theirs)
    assert b"send 1.000000 CYX to" in output
    return process.returncode


def test_send_asks_for_confirmation_on_a_terminal(chain: Chain) -> None:
    bob = chain.address("bob")
    before = chain.wallet("balance")["micro_cyx"]
    assert on_terminal(chain, "n\n", "wallet", "send", bob, "1") == 130
    assert chain.wallet("balance")["micro_cyx"] == before
    assert on_terminal(chain, "y\n", "wallet", "send", bob, "1") == 0
    assert chain.wallet("balance")["micro_cyx"] == before - MICRO


def test_funds_are_deposited_staked_unstaked_and_withdrawn(chain: Chain) -> None:
    name_options = ("--name", "node")
    assert chain.run("chain", "airdrop", *name_options, "--cyx", "350").returncode == 0
    chain.refused("amount", "wallet", "deposit", "350.000001", *name_options)
    filled = chain.wallet("deposit", "30", "--sol", "0.1", *name_options)
    assert (filled["balance_micro_cyx"], filled["escrow"]["balance_micro_cyx"]) == (320 * MICRO, 30 * MICRO)
    assert filled["escrow"]["lamports"] == 100_000_000
    purse = chain.wallet("stake", "300", *name_options)["escrow"]
    assert (purse["stake_micro_cyx"], purse["balance_micro_cyx"]) == (300 * MICRO, 0), (
        "the wallet gave what was missing"
    )
    chain.check_in("node")
    for arguments in (("stake", "200.000001", "--unstake"), ("withdraw", "0.000001")):
        chain.refused("amount", "wallet", *arguments, *name_options)
    chain.wallet("stake", "200", "--unstake", *name_options)
    emptied = chain.wallet("withdraw", "200", "--sol", "0.05", *name_options)
    assert (emptied["balance_micro_cyx"], emptied["escrow"]["stake_micro_cyx"]) == (250 * MICRO, 100 * MICRO)
    assert chain.wallet("balance", *name_options)["escrow"] == emptied["escrow"]
    lines = [line for entry in reversed(chain.wallet("history", *name_options)) for line in entry["what"]]
    assert [line for line in lines if not line.startswith(("received", "created the token"))] == [
        "deposited 30.000000 CYX into the escrow balance",
        "deposited 270.000000 CYX into the escrow balance",
        "staked 300.000000 CYX",
        "checked in as a juror",
        "unstaked 200.000000 CYX",
        "withdrew 200.000000 CYX from the escrow balance",
    ]


def node_home(chain: Chain, folder: Path) -> Chain:
    """A home whose only key is that of a node, which has a stake of 100 CYX and 20 CYX in its escrow balance."""
    provider = Chain(folder, chain.rpc)
    assert provider.run("chain", "airdrop", "--name", "node", "--cyx", "120").returncode == 0
    provider.wallet("stake", "100")
    provider.wallet("deposit", "20")
    return provider


def test_a_home_with_only_a_node_uses_its_key(chain: Chain, tmp_path: Path) -> None:
    provider = node_home(chain, tmp_path)
    assert provider.wallet("balance")["address"] == provider.address("node")
    assert provider.wallet("withdraw", "5")["balance_micro_cyx"] == 5 * MICRO
    assert provider.wallet("withdraw", "all")["balance_micro_cyx"] == 20 * MICRO
    assert "is empty" in provider.refused("amount", "wallet", "withdraw", "all")
    assert "withdrew 15.000000 CYX" in provider.run("wallet", "history").stdout
    assert [path.parent.name for path in tmp_path.glob("*/key.json")] == ["node"]


def test_a_home_with_several_keys_lists_all_and_names_the_one_with_the_money(chain: Chain, tmp_path: Path) -> None:
    provider = node_home(chain, tmp_path)
    buyer = provider.wallet("balance", "--name", "requester")["address"]
    assert provider.wallet("balance")["address"] == buyer
    listing = provider.run("wallet", "balance").stdout
    assert f"identity     node\naddress      {provider.address('node')}" in listing
    assert f"identity     requester\naddress      {buyer}" in listing
    assert buyer not in provider.run("wallet", "balance", "--name", "node").stdout
    for amount in ("5", "all"):
        assert "add --name node" in provider.refused("amount", "wallet", "withdraw", amount)
    assert "--name" not in provider.refused("amount", "wallet", "withdraw", "21")
    provider.wallet("withdraw", "5", "--name", "node")
    assert "add --name node" in provider.refused("amount", "wallet", "send", base58(KeyPair.generate().node_id), "5")


def test_the_history_finds_payments_behind_check_ins_and_sums_those_up(chain: Chain, tmp_path: Path) -> None:
    provider = node_home(chain, tmp_path)
    provider.check_in("node")  # The first may pay rent.
    provider.wallet("withdraw", "2")
    provider.wallet("deposit", "1")
    for memory_mb in range(1_000, 1_004):  # Equal transactions within one slot would count once.
        provider.check_in("node", memory_mb)
    page = provider.run("wallet", "history", "--limit", "2")
    assert "deposited 1.000000 CYX" in page.stdout and "withdrew 2.000000 CYX" in page.stdout
    assert "checked in" not in page.stdout and "received" not in page.stdout
    summary = "4 other transactions (4 check-ins as a juror) moved no CYX, and cost 0.000020000 SOL in fees"
    assert page.stdout.splitlines()[-1] == summary
    older = provider.run("wallet", "history", "--before", page.stderr.split()[-1])
    assert "received 120.000000 CYX" in older.stdout and "withdrew" not in older.stdout and not older.stderr
    assert provider.wallet("history", "--limit", "1")[0]["what"] == ["checked in as a juror"]


def test_a_wallet_without_sol_gets_an_error_about_the_fee(chain: Chain) -> None:
    name_options = ("--name", "poor")
    assert chain.run("chain", "airdrop", *name_options, "--cyx", "100", "--sol", "0").returncode == 0
    result = chain.run("wallet", "deposit", "10", *name_options)
    assert result.returncode == 5 and result.stderr.startswith(
        "error: the wallet has too little SOL for the fee (fix: "
    )


def test_a_node_without_its_stake_does_not_start(chain: Chain) -> None:
    result = chain.run("run", "--name", "broke", *SOMEBODY, "--simulated", "1")
    *_, last = result.stderr.strip().splitlines()
    assert result.returncode == 2 and last.startswith("error: stake: ")
    assert "cyxnode network grant" in last and "--faucet" in last
