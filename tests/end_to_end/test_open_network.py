"""The commands of docs/guides/open-network.md, each host in a network namespace, on an imitated Solana cluster.

The guide's model is replaced by a tiny one, since the namespaces have no hub.
"""

import json
import re
import shlex
import subprocess
from contextlib import ExitStack
from pathlib import Path
from string import Template

import pytest

from cyxnode.client.profile import identity, make_key
from cyxnode.protocol.evidence.verification import VERIFIED
from cyxnode.protocol.units import base58, format_cyx
from support.harness.patience import HANG_S
from support.models.small_model import REPOSITORY, small_gguf
from support.models.tiny_model import save_tiny_model
from support.network.nat_world import NatWorld, why_not
from support.processes.commands import EXAMPLES, LOGGED, events, ready_line, seen, started, until
from support.programs.installed_programs import installed_program
from support.programs.ollama_server import environment

pytest.importorskip("peft", reason="NO PEFT HERE: python -m cyxnode.install --extras finetune")
pytestmark = pytest.mark.long
GUIDE = Path(__file__).parents[2] / "docs/guides/open-network.md"
PEERS = [f"peer{number}" for number in range(4)]  # a worker and its three possible jurors
GUIDE_RPC = "https://api.devnet.solana.com"
RPC = "http://127.0.0.1:9000"


class Hosts:
    """Runs the guide's commands on hosts, each of which has a namespace and a home."""

    def __init__(self, world, folder, stack):
        self.world = world
        self.folder = folder
        self.stack = stack
        blocks = re.findall(r"```sh\n(.*?)```", GUIDE.read_text().replace(GUIDE_RPC, RPC), re.DOTALL)
        self.lines = [line.partition("  #")[0] for block in blocks for line in block.splitlines()]
        self.unused_lines = set(self.lines)

    def command(self, fragment, **variables):
        """Return the arguments of the guide's only command that contains `fragment`."""
        [line] = (line for line in self.lines if fragment in line)
        self.unused_lines.discard(line)
        return shlex.split(Template(line).substitute(variables))[1:]

    def log(self, host, arguments):
        return self.folder / host / f"{'-'.join(arguments[:2]).replace('/', '')[:20]}.log"

    def start(self, host, *arguments):
        (home := self.folder / host).mkdir(exist_ok=True)
        log = self.log(host, arguments)
        return self.stack.enter_context(started(home, *LOGGED, *arguments, log=log, prefix=self.world.command(host)))

    def run(self, host, *arguments, code=0):
        """Return a command's output, or its standard error if it is expected to fail."""
        process = self.start(host, *arguments)
        output, _ = process.communicate(timeout=2 * HANG_S)
        errors = self.log(host, arguments).read_text()
        assert process.returncode == code, output.decode() + errors[-3_000:]
        return errors if code else output.decode()

    def wallet(self, host, name):
        return base58(identity(self.folder / host, name, None)[0].node_id)

    def serve_ollama(self, host, model):
        home = self.folder / host
        ollama = self.world.command(host, str(installed_program("ollama")))
        variables = environment(home, "http://127.0.0.1:11434") | {"OLLAMA_NUM_PARALLEL": "4"}  # as the manual advises
        options = {"env": variables, "stderr": subprocess.DEVNULL}
        server = self.stack.enter_context(subprocess.Popen([*ollama, "serve"], start_new_session=True, **options))
        self.stack.callback(server.terminate)
        (home / "Modelfile").write_text(f"FROM {small_gguf()}\nPARAMETER num_thread 1\n")
        creation = [*ollama, "create", model, "-f", home / "Modelfile"]
        until(lambda: not subprocess.run(creation, check=False, **options).returncode, "Ollama has the model")


@pytest.fixture
def hosts(tmp_path, monkeypatch):
    if reason := why_not():
        pytest.skip(f"NAT IS NOT TESTED: {reason}")
    small_gguf(), installed_program("ollama")  # Each skips the test where it cannot be had.
    monkeypatch.chdir(tmp_path)
    (tmp_path / "examples").symlink_to(EXAMPLES)
    with ExitStack() as stack:
        world = NatWorld()
        stack.callback(world.close)
        for number, name in enumerate(["cluster", "founder", "second", *PEERS], start=1):
            world.public(name, f"11.0.0.{number}")
        world.home("newcomer", "11.0.0.100", "10.1.0", mapping="fully-random")
        world.home("client", "11.0.0.101", "10.2.0", mapping="fully-random")
        world.share_loopback("11.0.0.1", "9000-9001")
        yield Hosts(world, tmp_path, stack)


def found_network(hosts):
    """Start the cluster and the founder's node, fund the peers and the client, and return that node and its report."""
    ready_line(hosts.start("cluster", "chain", "run", "--bare", "--port", "9000", "--endpoint", "public", "--json"))
    payer = base58(make_key(Path("id.json")).node_id)
    hosts.run("founder", "chain", "airdrop", "--rpc", RPC, "--to", payer, "--sol", "1", "--cyx", "0")
    founder = hosts.start("founder", *hosts.command("network create"), "--yes", "--json")
    report = ready_line(founder)
    wallets = [hosts.wallet("client", "requester"), *(hosts.wallet(peer, "node") for peer in PEERS)]
    grants = [hosts.start("founder", *hosts.command("network grant", WALLET=wallet)) for wallet in wallets]
    assert [grant.wait(HANG_S) for grant in grants] == [0] * len(wallets)
    return founder, report


def test_newcomers_join_and_jobs_are_paid_after_the_founder_has_left(hosts, tmp_path):
    founder, report = found_network(hosts)
    first_address = report["join"]
    bootstrap = hosts.command("bootstrap run", PEER=first_address)
    ready_line(hosts.start("second", *bootstrap, "--json"))
    processes = [hosts.start(peer, *hosts.command("cyxnode run", PEER=first_address), "--json") for peer in PEERS]
    nodes = [ready_line(process) for process in processes]
    logs = [hosts.log(peer, hosts.command("cyxnode run", PEER=first_address)) for peer in PEERS]
    until(lambda: all(len(seen(log)) >= len(PEERS) - 1 for log in logs), "the peers know each other")
    until(lambda: seen(hosts.log("second", bootstrap)), "the second bootstrap node knows a peer")
    assert report["fingerprint"] in hosts.run("client", *hosts.command("network join", PEER=first_address))

    hosts.world.unplug("founder")
    founder.kill()

    address = nodes[0]["addresses"][0]
    assert "this release's code" in hosts.run("newcomer", *hosts.command("network show", PEER=address))
    run = hosts.command("cyxnode run", PEER=address)
    refusal = hosts.run("newcomer", *run, code=2)
    wallet = hosts.wallet("newcomer", "node")
    assert wallet in refusal and "Post your address in our forum." in refusal and report["fingerprint"] in refusal
    for amount in ("300", "--sol"):
        hosts.run("client", *hosts.command(amount, WALLET=wallet))
    hosts.serve_ollama("newcomer", "smollm2:135m")
    hosts.run("newcomer", *hosts.command("models add"))
    assert ready_line(hosts.start("newcomer", *run, "--json"))["node"] == wallet
    until(lambda: any(wallet in seen(log) for log in logs), "a peer sees the newcomer")
    until(lambda: wallet in hosts.run("client", *hosts.command("market nodes")), "the client sees the newcomer")

    model = str(save_tiny_model(tmp_path / "tiny"))
    finetune = [model if word == REPOSITORY else word for word in hosts.command("finetune")]
    result = json.loads(hosts.run("client", *finetune, "--max-steps", "4", "--wait", "10m", "--json"))
    assert (result["outcome"], result["verification"]["verdict"]) == ("completed", VERIFIED)
    assert "jurors were selected and paid" in hosts.run("client", "receipt", "verify", result["receipt"], "--on-chain")
    receipt_fields = json.loads(hosts.run("client", "receipt", "show", result["job_id"], "--json"))
    worker = PEERS[[node["node"] for node in nodes].index(receipt_fields["worker"])]
    earned = f"{format_cyx(result['paid']['worker'])} CYX"
    assert f"escrow       {earned}" in hosts.run(worker, *hosts.command("wallet balance"))
    assert f"earned {earned} as the worker" in hosts.run(worker, *hosts.command("wallet history"))
    assert f"withdraw {earned}" in hosts.run(worker, *hosts.command("withdraw all"))

    # Both are behind a NAT, so they meet at the second bootstrap node, whose address nobody was given.
    until(lambda: "a relay carries" in hosts.log("newcomer", run).read_text(), "the newcomer has a relay")
    response = hosts.run("client", *hosts.command("submit infer"), "--num-predict", "8", "--wait", "10m")
    assert "Paris" in response and "not verified" in response
    [settlement] = until(lambda: events(hosts.log("newcomer", run), "conversation settled"), "the provider's payment")
    [receipt] = (tmp_path / "client").rglob(f"{settlement['job']}*receipt*")
    assert "chain: " in hosts.run("client", "receipt", "verify", str(receipt), "--on-chain")
    assert json.loads(receipt.read_text())["units"]["paid"] == settlement["units"] > 0
    assert not hosts.unused_lines
