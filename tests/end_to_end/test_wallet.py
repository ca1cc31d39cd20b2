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

    def check_in(self, name: str) -> None:
        """Register as a juror, as a running node does daily. This locks a part of the stake."""

        async def work() -> None:
            async with open_http_rpc(self.rpc) as rpc:
                ledger = LedgerClient(rpc, load_key(self.home / name / "key.json"), LOCAL_PROGRAM_ID)
                await ledger.submit(CheckIn(pool_id("float32"), 8_000))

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
    assert f"sent 2.500000 CYX to {bob}" in output and "-2.500000 CYX" in output and "(fee 0.000005000)" in output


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
