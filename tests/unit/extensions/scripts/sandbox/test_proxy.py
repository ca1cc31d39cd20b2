"""The proxy and the owner's list of hosts. Every connection goes to a server of the test, on loopback."""

from __future__ import annotations

import socket
from dataclasses import replace
from types import SimpleNamespace

import psutil
import pytest

from cyxnode.common.allowed_hosts import check_host, parse_host
from cyxnode.extensions.scripts.sandbox import limits
from cyxnode.extensions.scripts.sandbox.proxy import is_public
from cyxnode.extensions.scripts.sandbox.settings import DEFAULT_HOSTS
from cyxnode.protocol.errors import LocalError
from support.processes.script_sandbox import THROUGH_PROXY, ScriptNode, needs_bubblewrap, serving

CLIENT = """
import http.client, os, socket, urllib.error, urllib.request
PROXY = "127.0.0.1", int(os.environ["https_proxy"].rpartition(":")[2])

def get(host):
    try:
        return urllib.request.urlopen(f"http://{host}/data?q=1").read().decode()
    except urllib.error.HTTPError as error:
        return error.code

def tunnel(host):
    connection = http.client.HTTPConnection(*PROXY)
    connection.set_tunnel(host)
    try:
        connection.request("GET", "/data")
    except OSError as error:
        return int(str(error).split()[3])
    return connection.getresponse().read().decode()
"""


@pytest.fixture
def server(tmp_path):
    (tmp_path / "data").write_text("weights")
    with serving(tmp_path) as port_and_requests:
        yield port_and_requests


@needs_bubblewrap
@pytest.mark.slow
@pytest.mark.ordinary_account
async def test_only_the_owners_hosts_are_reached_and_a_refused_one_is_named_once(tmp_path, server) -> None:
    port, requests = server
    node = ScriptNode(tmp_path, hosts=(f"localhost:{port}",))
    hosts = [f"localhost:{port}", f"127.0.0.1:{port}"]
    script = f"{CLIENT}\nprint([request(host) for host in {hosts} for request in (get, tunnel)])"
    note, output = (await node.output(script, variables=THROUGH_PROXY)).splitlines()
    assert output == "['weights', 'weights', 403, 403]"
    assert note.startswith(f"cyxnode: A connection was refused: 127.0.0.1:{port} is not among")
    assert f"`cyxnode up --add-script-host 127.0.0.1:{port}`" in note
    assert requests == ["/data?q=1", "/data"]


@needs_bubblewrap
@pytest.mark.slow
@pytest.mark.ordinary_account
async def test_a_pattern_allows_no_private_address_and_a_name_no_other_port(tmp_path, server) -> None:
    port, requests = server
    node = ScriptNode(tmp_path, hosts=(f"*.localhost:{port}",))
    script = f"{CLIENT}\nprint(get('localhost:{port}'), tunnel('localhost:{port}'))"
    log = await node.output(script, variables=THROUGH_PROXY)
    assert f"localhost:{port} has a private address" in log and log.endswith("\n403 403\n")
    node.settings = replace(node.settings, hosts=("localhost",))
    assert (await node.output(script, variables=THROUGH_PROXY)).endswith("\n403 403\n")
    assert requests == []


@needs_bubblewrap
@pytest.mark.slow
@pytest.mark.ordinary_account
async def test_bad_requests_are_answered_and_further_connections_wait(tmp_path, server, monkeypatch) -> None:
    monkeypatch.setattr(limits, "PROXY_CONNECTIONS_MAX", 2)
    monkeypatch.setattr(limits, "PROXY_CONNECT_TIMEOUT_S", 3_600)
    script = rf"""{CLIENT}
import select
for request in (b"\xff\x00", b"GET / HTTP/1.1", b"CONNECT *.localhost:1 HTTP/1.1", b"CONNECT localhost:99999 HTTP/1.1"):
    with socket.create_connection(PROXY) as connection:
        connection.sendall(request + b"\r\n\r\n")
        print(connection.recv(12).decode())
first, second, third = (socket.create_connection(PROXY) for _ in range(3))
third.sendall(b"GET http://localhost:{server[0]}/data HTTP/1.1\r\n\r\n")
print(select.select([third], [], [], 0.2)[0])
first.close()
print(third.recv(12).decode())
"""
    log = await ScriptNode(tmp_path, hosts=(f"localhost:{server[0]}",)).output(script)
    assert log.splitlines() == [*["HTTP/1.1 400"] * 4, "[]", "HTTP/1.0 200"]


def test_private_addresses_are_recognised_in_every_form(monkeypatch) -> None:
    own_addresses = [
        (socket.AF_INET, "93.184.216.1"),
        (socket.AF_INET6, "2a02:1:2:3::4"),
        (socket.AF_INET6, "fe80::1%e"),
    ]
    interface = [SimpleNamespace(family=family, address=address) for family, address in own_addresses]
    monkeypatch.setattr(psutil, "net_if_addrs", lambda: {"e": interface})
    private = "127.0.0.1 0.0.0.0 10.1.2.3 192.168.0.1 169.254.1.1 100.64.0.1 224.0.0.1 93.184.216.1 ::1 :: fd00::1"
    private += " fe80::2 fec0::1 ::ffff:10.0.0.1 64:ff9b::a00:1 2002:a00:1:: 2a02:1:2:3::99"
    assert list(filter(is_public, private.split())) == []
    assert all(map(is_public, ("93.184.216.2", "2a02:1:2:4::1", "64:ff9b::5db8:d802")))


def test_the_default_hosts_are_patterns_that_match_whole_labels() -> None:
    hosts = [parse_host(text) for text in DEFAULT_HOSTS]
    assert all(host.is_pattern for host in hosts)
    allowed = ["huggingface.co", "cas-bridge.xethub.hf.co", "pypi.org", "files.pythonhosted.org", "codeload.github.com"]
    names = [*allowed, "nothf.co", "pypi.org.example", "github.io"]
    assert [name for name in names if any(host.allows(name, 443) for host in hosts)] == allowed
    assert not any(host.allows("github.com", 22) for host in hosts)


def test_a_host_is_normalized() -> None:
    texts = ("API.wandb.ai.", "*.hf.co", "nas:8080", "10.0.0.2", "[FD00:0::1]:81")
    assert list(map(check_host, texts)) == ["api.wandb.ai", "*.hf.co", "nas:8080", "10.0.0.2", "[fd00::1]:81"]


@pytest.mark.parametrize(
    "text",
    [
        "",
        "*",
        "https://a.org",
        "a.org/x",
        "a.org:0",
        "a.org:65536",
        "a b",
        "a.*.org",
        "a.org\n",
        "*.0.1",
        "[:]",
        "\u212a",
    ],
)
def test_a_wrong_host_is_refused_with_the_syntax(text) -> None:
    with pytest.raises(LocalError, match=r"--script-host: .* is not a host \(fix: write a name"):
        check_host(text)


@needs_bubblewrap
@pytest.mark.slow
async def test_the_download_counter_of_datasets_is_not_offered_as_a_fix(tmp_path, server) -> None:
    port, _ = server
    script = f"""
        import datasets.config, datasets.load
        datasets.config.S3_DATASETS_BUCKET_PREFIX = "http://localhost:{port}"
        datasets.load.increase_load_count("json")
        raise SystemExit("an unrelated failure")
    """
    job = await ScriptNode(tmp_path).job(script, variables=THROUGH_PROXY)
    assert (await job.run()).code == 1
    assert job.log.endswith("an unrelated failure\n") and "--add-script-host" not in job.log
