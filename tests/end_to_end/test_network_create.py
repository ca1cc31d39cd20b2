"""`cyxnode network`, as operators and members run it."""

import json
import shutil
import signal
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest

from cyxnode.client.account import find_account
from cyxnode.client.network.invite import read_invite
from cyxnode.client.network.membership import joined_invite, save_settings
from cyxnode.client.network.peer_file import PEERS_FILE
from cyxnode.client.profile import identity, make_key
from cyxnode.ledger.client.routes import token_of, with_token
from cyxnode.ledger.endpoint.behavior import parse_behavior
from cyxnode.ledger.local_chain import serve_chain
from cyxnode.ledger.runtime.addresses import TOKEN_PROGRAM
from cyxnode.protocol.units import base58
from support.harness.patience import HANG_S
from support.harness.spare_ports import spare_port
from support.network.invite_world import rpc_call, served
from support.processes.commands import LOGGED, in_process, ready_line, started, until

LOOPBACK = ("--host", "127.0.0.1", "--peer-port", "0")


def restartable_loopback():
    """Return options like LOOPBACK, with a port that stays free while the network is stopped."""
    return "--host", "127.0.0.1", "--peer-port", str(spare_port())


def succeeds(home, *arguments):
    done = in_process(home, *arguments)
    assert done.returncode == 0, done.stderr
    return done.stdout


def fails(home, *arguments):
    done = in_process(home, *arguments)
    assert done.returncode in (2, 4, 5), done.stdout
    return done.stderr


def stopped(process):
    """Stop the process gracefully and return its standard error."""
    process.send_signal(signal.SIGTERM)
    _, errors = process.communicate(timeout=HANG_S)
    assert process.returncode == 0, errors
    return errors.decode()


@pytest.mark.long
def test_a_private_network_from_creation_to_a_revoked_invite(tmp_path):
    operator = tmp_path / "operator"
    buyer = tmp_path / "buyer"
    old = tmp_path / "old.invite"
    operator.mkdir()
    create = ("network", "create", "--name", "Our lab", "--faucet-per-key", "500", "--json")
    with started(operator, *create, *restartable_loopback(), "--rpc-port", str(spare_port())) as network:
        first = ready_line(network)
        path = Path(first["invite"])
        old.write_bytes(path.read_bytes())
        assert path.name == "our-lab.invite"
        assert {file.stat().st_mode & 0o077 for file in (path.parent, *path.parent.glob("*.*"))} == {0}
        assert "already running" in fails(operator, "network", "run")
        assert "admits only the members" in fails(buyer, "network", "join", first["bootstrap"][0])
        assert first["fingerprint"] in succeeds(buyer, "network", "join", str(path))
        assert json.loads(succeeds(buyer, "network", "show", "--json"))["verified"]
        assert first["rpc"].startswith("https://")
        assert joined_invite(operator) == read_invite(path), "its own home has joined"
        assert token_of(read_invite(path).rpc) not in json.dumps(first) + succeeds(operator, "network", "show")
        succeeds(buyer, "chain", "airdrop", "--cyx", "500")
        address = base58(find_account(home=buyer).profile.identity()[0].node_id)
        succeeds(operator, "network", "grant", address, "--cyx", "7", "--sol", "0.5")
        account = find_account(home=tmp_path / "program", invite=path)
        assert account.faucet
        assert with_token(account.profile.rpc, read_invite(path).token) == read_invite(path).rpc
        urls = {find_account(home=home).profile.rpc for home in (operator, buyer, tmp_path / "program")}
        assert len(urls - {read_invite(path).rpc}) == 3, "each home has its own token"
        assert "no other machine can join" in stopped(network)
    assert "cyxnode network run" in fails(operator, "network", "grant", address)
    assert "rely on its member list" in fails(operator, "network", "run", "--open")

    with started(operator, *create) as network:
        assert ready_line(network) == first
        assert path.read_bytes() == old.read_bytes()
        assert "507.000000 CYX, 1.500000000 SOL" in succeeds(buyer, "wallet", "balance")
        assert "at most 500 CYX per key" in fails(buyer, "chain", "airdrop", "--sol", "0")
        stopped(network)

    with started(operator, "network", "run", "--new-invite", "--no-faucet", "--json") as network:
        assert ready_line(network)["fingerprint"] == first["fingerprint"]
        assert "no longer accepts this invite" in fails(tmp_path / "late", "network", "join", str(old))
        assert "401" in fails(buyer, "wallet", "balance")
        succeeds(buyer, "network", "join", str(path))
        assert "has no faucet" in fails(buyer, "chain", "airdrop", "--name", "other")
        assert "the invite has changed" in stopped(network)

    assert "already runs" in fails(operator, "network", "create", "--rpc", "http://127.0.0.1:1")
    (path.parent / "chain").rename(tmp_path / "chain")
    assert "does not hold the chain" in fails(operator, "network", "run")


@pytest.mark.long
def test_an_open_network_on_a_private_chain_is_joined_by_address_also_after_a_restore(tmp_path):
    operator = tmp_path / "operator"
    heir = tmp_path / "heir"
    backup = str(tmp_path / "backup.zip")
    operator.mkdir()
    with started(operator, "network", "create", "--open", *LOOPBACK, "--rpc-port", "0", "--json") as network:
        report = ready_line(network)
        assert (report["open"], report["min_jurors"]) == (True, 3)
        account = find_account(home=tmp_path / "buyer", bootstrap=report["bootstrap"])
        assert account.faucet and token_of(account.profile.rpc) != token_of(find_account(home=operator).profile.rpc)
        succeeds(tmp_path / "buyer", "chain", "airdrop", "--cyx", "500")
        assert "has no member list" in fails(operator, "network", "close", "--new-invite")
        succeeds(operator, "network", "backup", backup)
        stopped(network)
    succeeds(heir, "network", "restore", backup)
    with started(heir, "network", "run", "--json") as network:
        assert ready_line(network)["join"] == report["join"]
        assert "faucet" in succeeds(tmp_path / "newcomer", "network", "join", report["join"])


@pytest.mark.long
def test_a_member_is_removed_while_the_network_runs_and_returns_with_its_money(tmp_path):
    founder, ann, ben = (tmp_path / name for name in ("founder", "ann", "ben"))
    founder.mkdir()
    with started(founder, "network", "create", *LOOPBACK, "--rpc-port", "0", "--json") as network:
        invite = ready_line(network)["invite"]
        old_invite = str(shutil.copy(invite, tmp_path))
        assert json.loads(succeeds(ann, "network", "show", invite, "--json"))["verified"]
        assert 'this home is "ann"' in succeeds(ann, "network", "join", invite)
        assert 'this home is "Ann-2"' in succeeds(ben, "network", "join", invite, "--display-name", "Ann")
        succeeds(ben, "chain", "airdrop", "--cyx", "500")
        assert "the founder's own home" in fails(founder, "network", "remove", "founder")
        assert "Members: founder, ann\n" in succeeds(founder, "network", "remove", "Ann-2")
        assert "was removed" in fails(ben, "wallet", "balance")
        for home in (ben, tmp_path / "second-home"):
            assert "no longer accepts this invite" in fails(home, "network", "join", old_invite)
        succeeds(ann, "chain", "airdrop", "--cyx", "500")
        (ann / "network.token").unlink()
        save_settings(ann, joined_invite(ann))
        assert "500.000000 CYX" in succeeds(ann, "wallet", "balance"), "a refused command enrols by itself"
        assert 'this home is "Ann-2"' in succeeds(ben, "network", "join", invite)
        assert "500.000000 CYX" in succeeds(ben, "wallet", "balance")
        stopped(network)
    result = json.loads(succeeds(founder, "network", "remove", "ann", "--json"))
    assert result == {"removed": "ann", "homes": ["founder", "Ann-2"], "invite": None, "running": False}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("run",), "no network was created"),
        (("remove", "ann"), "no network was created"),
        (("close", "--new-invite"), "no network was created"),
        (("show",), "has joined no network"),
        (("join", "nothing.invite"), "invite: nothing.invite: No such file"),
        (("grant", "0"), "address: "),
        (("create", "--host", "0.0.0.0"), "host: '0.0.0.0' cannot be dialled"),
        (("create", "--host", "10.0.0.1:8899"), "without a port"),
        (("create", "--host", "10.0.0.256"), "cannot be dialled"),
        (("create", "--listen", "0.0.0.0:1"), "listen: "),
        (("create", "--name", " "), "name: "),
        (("create", "--rpc", "devnet"), "rpc: "),
        (("create", "--payer", "key.json"), "payer: applies only to a network on a cluster"),
        (("create", "--rpc", "http://127.0.0.1:1", "--faucet"), "faucet: applies only"),
        (("create", "--rpc", "http://127.0.0.1:1", "--min-jurors", "0"), "on a cluster needs at least 3"),
        (("create", "--faucet-per-day", "10"), "faucet-per-day: 10 CYX is less"),
        (("create", "--funds", "ask me"), "funds: applies only to an open network"),
        (("create", "--open", "--funds", "\x1b[2J"), "funds: is too long or has control characters"),
        (("create", "--open", "--rpc", "http://127.0.0.1:1/?api-key=0123456789"), "gives its URL to anybody"),
        (("create", "--rpc", "http://127.0.0.1:1/?api-key=0123456789"), "would give to every member"),
        (("create", "--rpc-port", "4001"), "also the chain's port"),
        (("create", "--out", __file__), "is not this network's invite"),
    ],
)
def test_bad_input_names_its_field(tmp_path, arguments, message):
    assert message in fails(tmp_path, "network", *arguments)
    assert not (tmp_path / "network" / "settings.json").exists()


@pytest.mark.long
def test_members_of_a_closed_network_on_a_cluster_find_each_other_without_the_founder(tmp_path):
    """No identity of the buyers has met a peer: one home has only joined, and the other has listed the market."""
    founder, provider, buyer, payer = (tmp_path / name for name in ("founder", "provider", "buyer", "payer.json"))
    founder.mkdir()
    with ExitStack() as stack:
        url = stack.enter_context(served(partial(serve_chain, "127.0.0.1", 0, None, bare=True)))
        succeeds(founder, "chain", "airdrop", "--rpc", url, "--to", base58(make_key(payer).node_id), "--cyx", "0")
        create = ("network", "create", "--rpc", url, "--payer", str(payer), "--yes", *LOOPBACK, "--json")
        network = stack.enter_context(started(founder, *LOGGED, *create, log=tmp_path / "founder.log"))
        invite = ready_line(network)["invite"]
        succeeds(early_buyer := tmp_path / "early", "network", "join", invite)
        node = base58(identity(provider, "node", None)[0].node_id)
        succeeds(founder, "network", "grant", node)
        ready_line(stack.enter_context(started(provider, "run", "--invite", invite, "--judge-only", "--json")))

        def has_stored_the_provider():
            succeeds(buyer, "network", "leave")
            succeeds(buyer, "network", "join", invite)
            return (buyer / PEERS_FILE).exists()

        until(has_stored_the_provider, "the founder's node names the provider")
        assert node in succeeds(early_buyer, "market", "nodes", "--wait", "60")
        network.kill()
        network.wait()
        for home in (buyer, early_buyer):
            assert node in succeeds(home, "market", "nodes", "--wait", "60")


@pytest.mark.long
def test_on_a_public_endpoint_it_names_the_cost_and_resumes_with_one_mint(tmp_path):
    operator = tmp_path / "operator"
    payer = tmp_path / "payer.json"
    log = tmp_path / "create.log"
    operator.mkdir()
    behavior = parse_behavior("public,rate-limit=400")
    with served(partial(serve_chain, "127.0.0.1", 0, None, bare=True, behavior=behavior)) as url:
        create = ("network", "create", "--rpc", url, *restartable_loopback())
        address = base58(make_key(payer).node_id)
        assert "run the same command again, or add --payer" in fails(operator, *create)
        create = (*create, "--payer", str(payer))
        assert f"send that to {address}" in fails(operator, *create)
        succeeds(operator, "chain", "airdrop", "--rpc", url, "--to", address, "--sol", "2", "--cyx", "0")
        refused = fails(operator, *create)
        assert "Deploying costs at most 0." in refused
        assert "to fund 10 members" in refused and "add --yes" in refused
        with started(operator, *create, "--yes", log=log):
            until(lambda: log.read_text().count("uploading the program") > 1, "the upload has begun")
        with started(operator, *create, "--yes", "--json", log=log) as network:
            ready = ready_line(network)
            assert "program: 0 of" not in log.read_text()
            assert not ready["faucet"]
            succeeds(tmp_path / "buyer", "network", "join", ready["invite"])
            member = base58(make_key(tmp_path / "member.json").node_id)
            succeeds(operator, "network", "grant", member, "--yes")
            assert "500.000000 CYX, 0.050000000 SOL" in succeeds(tmp_path / "buyer", "wallet", "balance", member)
            large = ("network", "grant", member, "--sol", "0.9", "--yes")
            assert "give --payer" in fails(operator, *large)
            succeeds(operator, *large, "--payer", str(payer))
            network.terminate()
            assert network.wait(HANG_S) == 0
        (operator / "network" / "authority.json").rename(tmp_path / "offline.json")
        with started(operator, "network", "run", "--json") as network:
            assert ready_line(network) == ready
            removal = in_process(operator, "network", "remove", "buyer")
            assert removal.returncode == 0
            assert "start the network once with the authority's key" in removal.stderr
            assert "no longer accepts this invite" in fails(tmp_path / "buyer", "network", "join", ready["invite"])
            assert "costs" not in stopped(network)
        options = {"encoding": "base64", "commitment": "confirmed"}
        assert rpc_call(url, "getAccountInfo", ready["mint"], options).json()["result"]["value"] is not None
        mints = rpc_call(url, "getProgramAccounts", str(TOKEN_PROGRAM), options | {"filters": [{"dataSize": 82}]})
        assert len(mints.json()["result"]) == 2  # the bare chain's own, and this one
