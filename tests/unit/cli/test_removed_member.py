"""The open jobs of a home that was removed from its group end with that reason; against a real group on loopback."""

import json
from contextlib import closing

import pytest
from msgspec.structs import replace

from cyxnode.client.network.joining import join_network
from cyxnode.client.requester.client import Client
from cyxnode.client.requester.job_index import open_job_index
from cyxnode.ledger.identity_journal import open_buyer_journal
from cyxnode.protocol.errors import CyxError
from cyxnode.protocol.units import base58, parse_id
from support.market.chronicles import JOB, NAMED, RUNNING, write
from support.network.founder_thread import Founder, own_routes  # noqa: F401

pytestmark = pytest.mark.slow
REASON = "this home was removed from its group"


@pytest.fixture
def founder(home, tmp_path):
    """The founder of a group in which `home` has a running job. Its PC is off."""
    founder = Founder(tmp_path / "founder")
    with founder.running():
        invite = join_network(home, founder.invite).invite
    named = replace(NAMED, **{key: parse_id(getattr(invite, key), field=key) for key in ("genesis", "program")})
    with closing(open_buyer_journal(home / "requester" / "journal")) as journal:
        write(journal, tuple(named if event is NAMED else event for event in RUNNING))
        write(journal, tuple(replace(NAMED, job=b"o" * 32) if event is NAMED else event for event in RUNNING))
    return founder


def outcomes(home):
    """Return the outcomes of the group's job, and of the job on another network."""
    with open_job_index(home, "requester") as job_index:
        return [job_index.find(base58(job)).outcome or "" for job in (JOB, b"o" * 32)]


@pytest.mark.parametrize("name", ["status", "list", "explain", "cancel", "result", "watch"])
def test_a_command_ends_the_job_and_says_why(founder, command, home, name):
    with founder.running(new_invite=True):
        result = command("job", name, *([] if name == "list" else [base58(JOB)]))
    assert outcomes(home) == ["failed", ""]
    assert REASON in result.out + result.err and "is cancelled" not in result.err
    assert REASON in json.loads(command("job", "status", base58(JOB), "--json").out)["reason"]


@pytest.mark.parametrize("method", ["list", "result"])
def test_python_ends_the_job_and_says_why(founder, home, method):
    with founder.running(new_invite=True), pytest.raises(CyxError, match=REASON):
        getattr(Client(home=home), method)(*([] if method == "list" else [base58(JOB)]))
    assert outcomes(home) == ["failed", ""]


def test_neither_an_outage_nor_a_stale_token_ends_a_members_job(founder, command, home):
    assert command("job", "list").code == 0
    rpc = json.loads(command("config", "show", "--json").out)["rpc"]["value"]
    with founder.running():
        assert command("job", "list", "--rpc", rpc.replace("***", "stale")).code == 0
    assert outcomes(home) == ["", ""]
