"""Joining by a peer's address, with real libp2p peers and a real chain."""

import json
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
from msgspec.structs import replace

from cyxnode.client.account import find_account
from cyxnode.client.network.following import AddressFollower
from cyxnode.client.network.invite import sign_invite
from cyxnode.client.network.joining import JoinResult, join_network
from cyxnode.client.network.membership import joined_invite
from cyxnode.client.network.open_settings import SETTINGS_PROTOCOL, SettingsAnswer
from cyxnode.client.network.peer_file import PEERS_FILE
from cyxnode.client.requester.provider_count import check_provider_count
from cyxnode.client.seeds import SeedSources, seeds
from cyxnode.client.world import SystemClock, SystemRandomness
from cyxnode.ledger.deployment import program_code
from cyxnode.ledger.local_chain import serve_chain
from cyxnode.p2p.transport import Libp2pTransport
from cyxnode.protocol.envelope import codec
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.errors import ChainUnreachable, LocalError
from cyxnode.protocol.units import base58, parse_id
from cyxnode.scheduler.node import open_presence
from cyxnode.scheduler.wire.wire import Wire
from support.network.invite_world import AUTHORITY, BOOTSTRAP, SAMPLE, invite_to, served, write_invite
from support.processes.commands import assert_one_line, in_process

FORGER = KeyPair(bytes(32))
ABSENT_FOUNDER = BOOTSTRAP.replace("/4001/", "/1/")


@pytest.fixture(scope="module")
def invite():
    with served(partial(serve_chain, "127.0.0.1", 0, None)) as url:
        yield replace(invite_to(url), bootstrap=(ABSENT_FOUNDER,), open=True, faucet=False, funds="ask in the forum")


def peer_that_answers(response):
    """Run a peer that sends these bytes as its settings, and yield its address."""

    async def answer(peer, payload):
        return response

    async def serve(task_status):
        async with Libp2pTransport(KeyPair.generate()).run() as transport:
            transport.serve(SETTINGS_PROTOCOL, answer)
            task_status.started(transport.addresses()[0])
            await trio.sleep_forever()

    return served(serve)


@contextmanager
def member_of(invite, folder):
    """Run a peer in a home that has joined the invite's network, and yield its address."""
    home = folder / "member"
    join_network(home, write_invite(folder / "member.invite", invite), verify=False)

    async def serve(task_status):
        key = KeyPair.generate()
        follower = AddressFollower.of(home, invite.rpc, parse_id(invite.program, field="program"))
        async with Libp2pTransport(key).run() as transport:
            wire = Wire(transport, key, parse_id(invite.genesis, field="genesis"), SystemClock())
            async with open_presence(wire, SystemRandomness(), ()) as presence:
                task_status.started(transport.addresses()[0])
                await follower.run(presence)

    with served(serve) as address:
        yield address


def response_with(raw, record=b"", bootstrap=()):
    return codec.encode(SettingsAnswer(raw, record, bootstrap))


def test_any_member_lets_a_newcomer_join_and_is_not_needed_afterwards(tmp_path, invite):
    home = tmp_path / "home"
    with member_of(invite, tmp_path) as address:
        preview = json.loads(in_process(home, "network", "show", address, "--json").stdout)
        assert (preview["verified"], preview["program_code"]["status"], joined_invite(home)) == (True, "current", None)
        output = in_process(home, "network", "join", address).stdout
    for text in (invite.fingerprint, "this release's code", invite.authority, "ask in the forum", "Compare the"):
        assert text in output
    assert find_account(home=home).bootstrap.bootstrap == (ABSENT_FOUNDER, address)
    (home / PEERS_FILE).write_bytes(b"\xff{")
    account = find_account(home=home, bootstrap=[f"{address}#{invite.fingerprint.upper()}"])
    assert (account.profile.rpc, seeds(home, account.bootstrap)) == (invite.rpc, (address,))


def test_a_network_with_too_few_providers_stops_a_job_at_its_first_check(tmp_path, invite):
    home = tmp_path / "home"
    (job := tmp_path / "job.py").write_text("raise SystemExit('the job file is not read')")
    with member_of(replace(invite, min_jurors=3), tmp_path) as address:
        assert in_process(home, "network", "join", address).returncode == 0
        refusal = in_process(home, "submit", "train", str(job))
    assert refusal.returncode == 2 and "sells jobs once 4 providers are online, and none is" in refusal.stderr
    trio.run(check_provider_count, find_account(home=home))  # If no peer answers, the count is unknown.


def test_a_member_never_serves_the_invite_of_a_network_that_is_not_open(tmp_path, invite):
    with (
        member_of(replace(invite, open=False), tmp_path) as address,
        pytest.raises(LocalError, match="serves no network settings"),
    ):
        join_network(tmp_path / "home", Path(address))


FORGERIES = {
    "changed after it was signed": lambda invite: response_with(
        sign_invite(invite, AUTHORITY).replace(b"forum", b"trap")
    ),
    "forged or outdated: it is signed by": lambda invite: response_with(
        sign_invite(replace(invite, authority=base58(FORGER.node_id)), FORGER)
    ),
    "invite of a closed network": lambda invite: response_with(sign_invite(replace(invite, open=False), AUTHORITY)),
    "address record is not signed": lambda invite: response_with(sign_invite(invite, AUTHORITY), record=bytes(99)),
    "forged or damaged": lambda invite: b"\xc1",
}


@pytest.mark.parametrize("message", FORGERIES)
def test_forged_settings_are_refused_and_nothing_is_stored(tmp_path, invite, message):
    with peer_that_answers(FORGERIES[message](invite)) as address, pytest.raises(LocalError, match=message):
        join_network(tmp_path, Path(address))
    assert not list(tmp_path.iterdir())


def test_a_pin_or_a_membership_refuses_another_network_before_its_rpc_server_is_asked(tmp_path, invite):
    foreign_invite = replace(SAMPLE, rpc="http://127.0.0.1:1", open=True)
    with member_of(foreign_invite, tmp_path) as address:
        outcome = in_process(tmp_path, "market", "nodes", "--bootstrap", f"{address}#{invite.fingerprint}")
        assert_one_line(outcome, "fingerprint", 2)
        assert f"has {foreign_invite.fingerprint}, not {invite.fingerprint}" in outcome.stderr
        join_network(tmp_path, write_invite(tmp_path / "own.invite", invite))
        assert "but this peer is in" in in_process(tmp_path, "market", "nodes", "--bootstrap", address).stderr
    assert joined_invite(tmp_path) == invite


def test_one_honest_peer_among_the_addresses_is_enough(tmp_path, invite):
    with peer_that_answers(b"\xc1") as liar, member_of(invite, tmp_path) as address:
        find_account(home=tmp_path, bootstrap=[liar, ABSENT_FOUNDER, f"{address}#{invite.fingerprint}"])
    assert joined_invite(tmp_path) == invite


def test_a_plain_bootstrap_address_of_the_local_chain_joins_nothing(tmp_path, invite):
    with member_of(invite, tmp_path) as address:
        find_account(home=tmp_path, bootstrap=[address])
    assert joined_invite(tmp_path) is None


@pytest.mark.parametrize("pin", ["", "2899-61c7", "z" * 32])
def test_a_malformed_pin_is_an_error_and_not_ignored(tmp_path, pin):
    assert_one_line(in_process(tmp_path, "network", "join", f"{ABSENT_FOUNDER}#{pin}"), "fingerprint", 2)


def test_a_pin_in_a_settings_file_is_enforced(tmp_path):
    with pytest.raises(LocalError, match="has not joined the network"):
        seeds(tmp_path, SeedSources((f"{ABSENT_FOUNDER}#{SAMPLE.fingerprint}",)))


def test_the_users_own_rpc_server_verifies_an_open_network(tmp_path, invite):
    (tmp_path / "config.toml").write_text(f'rpc = "{invite.rpc}"')
    result = join_network(tmp_path, write_invite(tmp_path / "a.invite", invite, rpc="http://127.0.0.1:1"))
    assert result.code.status == "current"


def test_a_newcomer_must_accept_unknown_code_and_a_member_is_only_warned(tmp_path, invite, monkeypatch):
    """The table of released programs loses its last row, as it does in a release that is older than the network."""
    monkeypatch.setattr(program_code, "RELEASED_PROGRAMS", program_code.RELEASED_PROGRAMS[:-1])
    path = str(write_invite(tmp_path / "a.invite", invite))
    for command in (("network", "join", path), ("up", path, "--yes")):
        assert_one_line(in_process(tmp_path, *command), "program", 2)
    assert joined_invite(tmp_path) is None
    newer_path = str(write_invite(tmp_path / "b.invite", invite, issued_at_s=invite.issued_at_s + 1))
    for arguments in (("join", path, "--accept-unknown-program"), ("join", newer_path), ("show",)):
        outcome = in_process(tmp_path, "network", *arguments)
        assert outcome.returncode == 0 and "unknown code" in outcome.stdout
        assert "could take every deposit" in outcome.stderr
    assert "verified      yes" not in outcome.stdout


def test_a_silent_bootstrap_node_is_named_when_the_local_chain_is_used_instead(tmp_path, monkeypatch):
    async def refuse(*_):
        raise ChainUnreachable("did not answer")

    monkeypatch.setattr("cyxnode.ledger.client.http.HttpTransport.post", refuse)
    warning, error = in_process(tmp_path, "market", "nodes", "--bootstrap", ABSENT_FOUNDER).stderr.splitlines()
    assert warning.startswith("warning: no network was joined, so the local chain is used: the peer at /ip4/")
    assert error.startswith("error: rpc: ")


@pytest.mark.parametrize(
    ("changes", "prices", "shows_money"),
    [({"open": False, "faucet": True}, "", False), ({"open": False, "faucet": True}, "1", True), ({}, "", True)],
)
def test_a_groups_newcomer_hears_of_money_only_on_request(invite, monkeypatch, changes, prices, shows_money):
    monkeypatch.setenv("CYXNODE_PRICES", prices)
    code = SimpleNamespace(summary="this release's code")
    text = " ".join(JoinResult(replace(invite, **changes), is_new=True, code=code).details)
    assert "Compare the fingerprint" in text and ("escrow" in text) == ("stake" in text) == shows_money
