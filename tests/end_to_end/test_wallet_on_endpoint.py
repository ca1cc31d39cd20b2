"""The money commands on an endpoint with commitment levels and without history, at a URL that holds an API key."""

from __future__ import annotations

import json

import pytest

from cyxnode.ledger.client.json_rpc import JsonRpc
from support.chain.ledger_world import SOL, wallet
from support.processes.commands import in_process, ready_line, started

pytestmark = pytest.mark.slow
KEY = "k3y-0123456789"


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    home = tmp_path_factory.mktemp("wallet")
    behavior = "commitment,no-history,slot-ms=50"
    arguments = "chain", "run", "--in-memory", "--port", "0", "--json", "--endpoint", behavior
    with started(home, *arguments, log=home / "chain.log") as process:
        url = f"{ready_line(process)['url']}/?api-key={KEY}"

        def command(*words):
            result = in_process(home, "--log-level", "debug", *words, "--rpc", url, "--rpc-rate-limit", "off")
            assert KEY not in result.stdout + result.stderr
            return result

        assert command("chain", "airdrop", "--sol", "9").returncode == 0
        yield command


def lamports(run, name, *options):
    return json.loads(run("wallet", "balance", str(wallet(name).pubkey()), "--json", *options).stdout)["lamports"]


def test_a_payment_is_reported_as_made_without_history_and_only_when_final(run):
    result = run("wallet", "send", str(wallet("a").pubkey()), "1", "--sol", "--json", "--commitment", "finalized")
    assert result.returncode == 0, result.stderr
    assert json.loads(result.stdout)["signature"]
    assert lamports(run, "a", "--commitment", "finalized") == SOL


def test_an_interrupted_payment_is_unknown_and_names_its_signature(run, monkeypatch):
    calls = []

    async def interrupted(self, signature, **_):
        calls.append(signature)
        raise KeyboardInterrupt

    monkeypatch.setattr(JsonRpc, "status", interrupted)
    result = run("wallet", "send", str(wallet("b").pubkey()), "1", "--sol")
    assert result.returncode != 0
    assert f"the outcome of transaction {calls[0]} is unknown" in result.stderr and "Do not pay again" in result.stderr


def test_history_says_what_the_endpoint_lacks(run):
    result = run("wallet", "history")
    assert (
        result.returncode == 4 and "history is not available" in result.stderr and "(fix: give --rpc" in result.stderr
    )


def test_info_shows_the_slot_time_and_no_key(run):
    facts = json.loads(run("chain", "info", "--json").stdout)
    assert facts["rpc"].endswith("/[redacted]")
    assert facts["slot_ms"] == 50 and "judging=30m" in facts["waits"]


def test_help_shows_no_key_from_the_configuration(tmp_path):
    (tmp_path / "config.toml").write_text(f'[chain.info]\nrpc = "https://rpc.invalid/{KEY}"\n')
    result = in_process(tmp_path, "chain", "info", "--help")
    assert result.returncode == 0 and "--rpc" in result.stdout and KEY not in result.stdout
