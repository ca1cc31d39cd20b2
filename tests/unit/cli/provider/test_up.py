"""`up` never stakes without consent, and `down` is harmless; on a real chain."""

import json
import signal
from dataclasses import replace
from functools import partial

import click
import pytest
import trio

from cyxnode.cli.chain.session import open_wallet
from cyxnode.cli.node import consent, run
from cyxnode.cli.node.starting import StartLoop
from cyxnode.client.network.funding import top_up
from cyxnode.client.profile import identity
from cyxnode.ledger.client.ledger import LedgerClient
from cyxnode.ledger.local_chain import serve_chain
from cyxnode.ledger.server.direct import DirectRpc
from cyxnode.node import provider
from cyxnode.node.network import staking
from cyxnode.node.process import NodeProcess, ProcessRecord
from cyxnode.protocol.contract.instructions import CheckIn
from cyxnode.protocol.contract.pools import ProgramPool
from cyxnode.protocol.units import base58
from cyxnode.scheduler.contract.funding import fill_purse
from support.chain.ledger_town import TERMS, Town
from support.chain.ledger_world import founded
from support.harness.command_line import refused
from support.network.invite_world import SAMPLE, invite_to, served, write_invite


@pytest.fixture(scope="module")
def url():
    with served(partial(serve_chain, "127.0.0.1", 0, None)) as url:
        yield url


@pytest.fixture
def up(command, url, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))

    def up(*more, **changes):
        return command(
            "up", str(write_invite(tmp_path / "a.invite", invite_to(url), **changes)), "--skip-checks", *more
        )

    return up


def on_chain(url, home, action):
    async def main():
        async with open_wallet(url, None, identity(home, "node", None)[0]) as wallet:
            return await action(wallet)

    return trio.run(main)


def is_untouched(url, home):
    return (
        on_chain(url, home, lambda wallet: staking.plan_stake(wallet.ledger, 0)).available == 0
        and not (home / "node/up.toml").exists()
    )


def test_without_a_terminal_it_explains_the_risk_and_stakes_nothing(up, url, home):
    result = up("--json")
    assert (result.code, result.out) == (2, "")
    assert "will stake 300 CYX" in result.err and "You can lose stake" in result.err and "3 days" in result.err
    assert "4 juror fees and 1/3 of" in result.err
    assert result.err.splitlines()[-1].startswith("error: yes: ") and is_untouched(url, home)


def test_switching_and_leaving_name_the_node_that_stays_on_the_old_network(command, url, home, tmp_path):
    first = write_invite(tmp_path / "first.invite", invite_to(url))
    assert command("network", "join", str(first)).err == ""
    with served(partial(serve_chain, "127.0.0.1", 0, None)) as other_url, NodeProcess(home / "my gpu").claimed():
        other = write_invite(tmp_path / "other.invite", invite_to(other_url))
        assert "--switch" in command("network", "join", str(other)).err
        for words in ("join", str(other), "--switch"), ("leave",):
            result = command("network", *words)
            assert result.code == 0 and "stays on the network on which it started" in result.err
            assert "cyxnode down --name 'my gpu'" in result.err
    assert "has joined no network" in command("network", "leave").out


def test_declining_the_prompt_stakes_nothing(up, url, home, monkeypatch):
    monkeypatch.setattr(consent, "on_terminal", lambda: True)
    monkeypatch.setattr(click.termui, "visible_prompt_func", lambda _: "")
    assert up().code == 130 and is_untouched(url, home)


def test_without_a_faucet_it_says_which_address_needs_how_much(up, home):
    result = up("--yes", "--stake", "250", faucet=False)
    refused(result, "stake", f"{base58(identity(home, 'node', None)[0].node_id)} needs 250 CYX and 0.02 SOL more")


def test_a_stake_that_could_never_bid_is_refused(up):
    refused(up("--yes", "--stake", "100"), "stake", "--stake 200 or more")


def test_a_local_network_does_not_replace_a_joined_one(up, command):
    refused(up("--local"), "local", "belongs to the network")


def test_it_needs_a_network_and_down_needs_nothing(command, home):
    refused(command("up"), "invite", "--local")
    refused(command("up", "missing.invite"), "invite", "missing.invite")
    refused(command("up", "--local", "--rpc", "http://127.0.0.1:1"), "local", "--rpc")
    assert command("down") == command("down", "--unstake") == (0, "no node is running\n", "")
    assert list(home.iterdir()) == []


def test_down_returns_the_unlocked_funds(up, command, url, home):
    async def stake_and_crash(wallet):
        await top_up(wallet.rpc, wallet.ledger, wallet.key.node_id)
        await fill_purse(wallet.ledger, "stake", "", stake=300_000_000)
        await wallet.ledger.submit(CheckIn(ProgramPool("float32").id, 1_000))

    up()
    on_chain(url, home, stake_and_crash)
    output = command("--prices", "down").out
    assert "200 CYX can be withdrawn now" in output and "100 CYX of juror registrations unlock in 3 days" in output
    stake = json.loads(command("down", "--unstake", "--json").out)["stake"]
    assert (stake["withdrawn_micro_cyx"], stake["stake_micro_cyx"]) == (200_000_000, 100_000_000)
    assert on_chain(url, home, lambda wallet: wallet.ledger.wallet(wallet.address)).micro_cyx == 400_000_000


async def test_down_deregisters_a_crashed_node_unless_a_jury_needs_it():
    cluster = await founded()
    town = await Town.open(cluster, DirectRpc(cluster))
    job = (await town.start()).job
    await town.claim(job)
    report = await staking.report_stake(town.worker, set(), 0)
    assert (report.open_contracts, report.undecided_claims, report.in_contracts) == (1, 1, 6_866_666)
    for ledger in town.ledgers:
        await staking.leave_registries(ledger, set())
    roll = await town.worker.roll(TERMS.pool)
    assert sum(one.until > cluster.slot for one in roll.places) == 4, "a worker and three jurors"


def test_the_stake_of_a_local_network_is_not_proposed_on_a_joined_one(up, home):
    (home / "node").mkdir()
    (home / "node/up.toml").write_text('[chosen]\nlocal = true\n[proposed]\nstake = "500"\n')
    assert "will stake 300 CYX" in up().err


@pytest.mark.parametrize(
    ("saved_text", "arguments", "instructions"),
    [
        (None, (), "auto"),
        (None, ("--instructions", "avx2"), "avx2"),
        ('[proposed]\nrate = "0.02"\n', (), "auto"),
        ('[proposed]\ninstructions = "auto"\n', (), "auto"),
    ],
)
def test_a_node_gets_the_fastest_instruction_set_unless_one_is_chosen(
    up, home, monkeypatch, saved_text, arguments, instructions
):
    started_options = []
    monkeypatch.setattr(StartLoop, "run_node", lambda _, main: started_options.append(main.__self__.options))
    if saved_text is not None:
        (home / "node").mkdir()
        (home / "node/up.toml").write_text(saved_text)
    up("--yes", "--faucet", *arguments)
    assert [options.instructions for options in started_options] == [instructions]


def test_a_new_invite_at_a_running_node_says_what_applies(up, monkeypatch):
    record = ProcessRecord(pid=1, phase="ready", facts={"node": "n", "rate_micro_per_s": 1})
    monkeypatch.setattr(NodeProcess, "find", lambda _: record)
    joined = up()
    assert joined.code == 2 and "stays on the network on which it started" in joined.err
    assert up().err == ""
    moved = up(issued_at_s=SAMPLE.issued_at_s + 1, sequence=1).err
    assert "takes up the new invite's addresses" in moved and "not applied" not in moved
    more_jurors = up(issued_at_s=SAMPLE.issued_at_s + 2, min_jurors=5)
    assert more_jurors.code == 2 and "not applied: the invite's new number" in more_jurors.err


@pytest.fixture
def after_loss(up, url, home, monkeypatch):
    """A node with 240 of its 300 CYX staked after a failed claim. Returns a function that reads its stake."""

    async def stake(wallet):
        await top_up(wallet.rpc, wallet.ledger, wallet.key.node_id)
        await fill_purse(wallet.ledger, "stake", "", stake=240_000_000)

    async def purse(self, owner, **options):
        return replace(await read_purse(self, owner, **options), failed=180_000_000)

    up(faucet=False)
    on_chain(url, home, stake)
    with NodeProcess(home / "node").claimed():
        pass
    read_purse = LedgerClient.purse
    monkeypatch.setattr(LedgerClient, "purse", purse)
    return lambda: on_chain(url, home, lambda wallet: wallet.ledger.purse(wallet.address)).stake // 10**6


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "answer", "stake"),
    [
        (("run",), None, 240),
        (("run", "--stake", "300"), None, 240),
        (("run",), "n", 240),
        (("run",), "y", 300),
        (("run", "--faucet"), None, 300),
        (("up", "--skip-checks"), None, 240),
        (("up", "--skip-checks", "--yes"), None, 240),
        (("up", "--skip-checks"), "", 240),
        (("up", "--skip-checks"), "y", 300),
    ],
)
def test_lost_stake_is_replaced_only_if_it_is_free_or_confirmed(after_loss, command, monkeypatch, words, answer, stake):
    def stop_when_ready(*_):
        started.append(True)
        signal.raise_signal(signal.SIGTERM)

    started = []
    monkeypatch.setattr(provider, "check_simulated", lambda _: None)  # The invite names the local chain's program.
    monkeypatch.setattr(run, "report_ready", stop_when_ready)
    for module in (consent, run):
        monkeypatch.setattr(module, "on_terminal", lambda: answer is not None)
    monkeypatch.setattr(click.termui, "visible_prompt_func", lambda _: answer)
    result = command(*words, "--simulated", "0.01", "--no-mdns", "--no-upnp", "--listen", "127.0.0.1:0")
    assert (result.code, started, after_loss()) == (0, [True], stake), result.err
    assert ("cyxnode wallet stake 60 --name node" in result.out + result.err) == (stake == 240)
