"""A home in which nothing was running finds its network after a move; over real sockets on loopback."""

import json
import socket
import tomllib
from contextlib import closing
from functools import partial
from types import SimpleNamespace

import pytest
import trio

from cyxnode.bootstrap.server import open_bootstrap
from cyxnode.client.account import find_account
from cyxnode.client.network.address_record import NetworkAddresses, sign_record
from cyxnode.client.network.following import ADDRESSES_PROTOCOL, RecordExchange
from cyxnode.client.network.joining import join_network
from cyxnode.client.network.member_file import MEMBERS_FILE
from cyxnode.client.network.roster import KnownMember, remember
from cyxnode.client.world import SystemClock, SystemRandomness
from cyxnode.ledger.client import locators, routes
from cyxnode.ledger.client.http import open_http_rpc
from cyxnode.ledger.identity_journal import open_buyer_journal
from cyxnode.ledger.local_chain import serve_chain
from cyxnode.p2p.peer_id import peer_id_text
from cyxnode.p2p.transport import Libp2pTransport
from cyxnode.protocol.errors import ChainUnreachable
from cyxnode.protocol.members.member_list import Home, MemberList, sign_list
from cyxnode.protocol.units import base58, parse_id
from cyxnode.scheduler.peers.known import KnownPeers
from support.harness.patience import HANG_S
from support.network.invite_world import AUTHORITY, invite_to, served, write_invite
from support.network.transport_world import key

TOKEN = "0123456789abcdef"
MEMBER = key(1)


@pytest.fixture(scope="module")
def network():
    """Run a network whose `invite` names a closed port. A member holds the record of the current addresses."""

    async def serve_peers(task_status):
        async with (
            Libp2pTransport(AUTHORITY).run() as bootstrap,
            open_bootstrap(AUTHORITY, bootstrap, genesis, SystemClock(), SystemRandomness(), ()),
            Libp2pTransport(MEMBER).run() as member,
        ):
            now = NetworkAddresses(sequence=1, rpc=f"{url}/invite/", bootstrap=bootstrap.addresses())
            exchange = RecordExchange(invite.genesis, AUTHORITY.node_id, sign_record(now, invite.genesis, AUTHORITY))

            async def answer(peer, payload):
                requests.append(peer)
                return await exchange.answer(peer, payload)

            member.serve(ADDRESSES_PROTOCOL, answer)
            task_status.started((now, member.addresses()))
            await trio.sleep_forever()

    with served(partial(serve_chain, "127.0.0.1", 0, None)) as url, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        invite = invite_to(url)
        port = closed.getsockname()[1]
        requests = []
        genesis = parse_id(invite.genesis, field="genesis")
        former = {
            "rpc": f"http://127.0.0.1:{port}/invite/{TOKEN}",
            "bootstrap": (f"/ip4/127.0.0.1/tcp/{port}/p2p/{peer_id_text(AUTHORITY.node_id)}",),
        }
        with served(serve_peers) as (now, member):
            yield SimpleNamespace(invite=invite, genesis=genesis, former=former, now=now, member=member, asked=requests)


@pytest.fixture
def outdated(network, home, tmp_path, monkeypatch):
    """A home that joined before the move."""
    monkeypatch.setattr(routes, "_moved", {})
    monkeypatch.setattr(locators, "_locators", {})
    join_network(home, write_invite(tmp_path / "a.invite", network.invite, **network.former), verify=False)
    members = MemberList(closed=True, homes=(Home(name="member", key=MEMBER.node_id),))
    (home / MEMBERS_FILE).write_bytes(sign_list(members, network.genesis, AUTHORITY).raw)
    network.asked.clear()
    return home


def meet_member(network, home):
    with closing(open_buyer_journal(home / "someone" / "journal")) as journal:
        KnownPeers(journal, SystemClock()).record_response(MEMBER.node_id, network.member, bytes(32))


def has_followed(network, home):
    stored = tomllib.loads((home / "network.toml").read_text())
    return (stored["rpc"], tuple(stored["bootstrap"])) == (network.now.rpc + TOKEN, network.now.bootstrap)


async def genesis_at(url):
    async with open_http_rpc(url) as rpc:
        return await rpc.genesis_hash()


def test_a_command_asks_the_peers_of_any_identity_and_the_next_one_need_not(command, network, outdated):
    meet_member(network, outdated)
    for _ in range(2):
        result = command("wallet", "balance", base58(MEMBER.node_id))
        assert result.code == 0, result.err
        routes._moved.clear()
    assert has_followed(network, outdated) and len(network.asked) == 1


def test_show_prints_the_new_addresses(command, network, outdated):
    meet_member(network, outdated)
    report = json.loads(command("network", "show", "--json").out)
    assert report["verified"] and tuple(report["bootstrap"]) == network.now.bootstrap


def test_status_asks_the_members_that_it_has_listed_and_dials_the_new_bootstrap_address(
    command, network, outdated, monkeypatch
):
    monkeypatch.setattr("cyxnode.client.network.survey.SURVEY_TIMEOUT_S", HANG_S)
    monkeypatch.setattr("cyxnode.node.status.network.CHAIN_TIMEOUT_S", HANG_S)
    now_ms = SystemClock().unix_ms()
    known_member = KnownMember(node=MEMBER.node_id, last_seen_ms=now_ms, addresses=network.member)
    remember(outdated, network.genesis, [known_member], now_ms)
    assert json.loads(command("network", "status", "--json").out)["problems"] == []


def test_the_python_api_follows_too_but_not_from_a_url_that_the_user_chose(network, outdated):
    meet_member(network, outdated)
    rpc = find_account(home=outdated).profile.rpc
    with pytest.raises(ChainUnreachable):
        trio.run(genesis_at, rpc.replace("127.0.0.1", "localhost"))
    assert network.asked == []
    assert trio.run(genesis_at, rpc) == network.genesis and has_followed(network, outdated)


def test_without_any_path_the_chain_is_reported_as_unreachable(command, network, outdated):
    result = command("wallet", "balance", base58(MEMBER.node_id))
    assert result.code == 4 and "Connection refused" in result.err and not has_followed(network, outdated)
