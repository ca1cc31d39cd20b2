"""Scripts of release 0.1.0 against today's commands: what its flags do, and the keys that it printed."""

import json
import re
import tarfile
from contextlib import ExitStack
from hashlib import sha256
from pathlib import Path

import httpx
import pytest
import trio
from rich.console import Console
from solders.keypair import Keypair

from cyxnode.cli.legacy.sim import CHEATS as OLD_CHEATS
from cyxnode.cli.submit.cancelling import JOB_TIMEOUT_S, cancelling
from cyxnode.node.legacy.metrics import ROWS
from cyxnode.simulation.cheaters.recruiting import CHEATS
from releases.stored_home import unpack
from support.harness.archives import DATA_ONLY
from support.processes import commands

RELEASE = Path(__file__).parent / "145b2eb"
CYX = 1_000_000
JOB_KEYS = {
    "job_id", "status", "reason", "result_cid", "weights", "receipt", "completed_in_ms", "cost_micro_cyx",
    "verified_by", "validation_accuracy", "timeline_ms",
}  # fmt: skip
SENT_KEYS = {"signature", "fee_lamports", "balance_micro_cyx", "balance_lamports", "node"}
pytestmark = pytest.mark.filterwarnings("ignore:.*verification.k")


class Shell:
    """Runs command lines in one home. `stderr` is the standard error of the last one."""

    def __init__(self, home, stack):
        self.home = home
        self.stack = stack
        self.stderr = ""
        home.mkdir(exist_ok=True)

    def __call__(self, line, *more, code=0):
        done = commands.in_process(self.home, *line.split(), *map(str, more))
        self.stderr = done.stderr
        assert done.returncode == code, done.stderr
        return done.stdout

    def json(self, line, *more, code=0):
        return json.loads(self(line, *more, "--json", code=code))

    def start(self, name, line):
        process = commands.started(self.home, *line.split(), "--json", log=self.home / f"{name}.log")
        return self.stack.enter_context(process)

    def start_chain(self, options=""):
        ready = commands.ready_line(self.start("chain", f"chain run --port 0 {options}"))
        (self.home / "config.toml").write_text(f'rpc = "{ready["url"]}"\n')
        return ready


@pytest.fixture
def sh(tmp_path):
    with ExitStack() as stack:
        yield Shell(tmp_path / "home", stack)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "hidden"),
    [
        ("wallet", "  unstake"), ("wallet stake", "--payout"), ("wallet withdraw", "[AMOUNT]"), ("job", "reclaim"),
        ("run", "--verify-only"), ("sim", "compare"), ("models add", "--gguf"), ("submit infer", "--work-seconds"),
    ],
)  # fmt: skip
def test_help_hides_the_legacy_options(sh, line, hidden):
    assert hidden not in sh(line, "--help")


def test_legacy_settings_reach_run_and_up(sh):
    (sh.home / "config.toml").write_text("[run]\nverify_only = true\n[chain.deploy]\nminimum_stake = '7'\n")
    assert sh.json("config show run")["judge_only"]["value"] is sh.json("config show up")["judge_only"]["value"] is True
    assert sh.json("config show chain deploy")["registration_stake"]["value"] == "7"


@pytest.mark.slow
def test_a_node_leaves_is_paid_out_to_its_payout_address_and_comes_back(sh):
    sh.start_chain("--unbonding 8")
    info = sh.json("chain info")
    assert (info["fee_bps"], info["minimum_stake_cyx"], info["nodes"]) == (1000, "100.000000", 0)
    assert info["unbonding_s"] == 20 * info["slot_ms"] // 1000 and info["unix_s"] > 1e9
    payout = str(Keypair().pubkey())
    sh("chain airdrop")
    sh("wallet unstake", code=2)
    sh("wallet stake 100 --payout", info["mint"], code=2)
    assert sh.json("wallet balance")["micro_cyx"] == 200 * CYX

    staked = sh.json("wallet stake 100 --payout", payout)
    assert "`requester`" in sh.stderr and staked.keys() >= SENT_KEYS and not (sh.home / "node").exists()
    assert (staked["node"]["standing"], staked["node"]["payout"]) == ("active", payout)
    sh("wallet deposit 3")
    assert [(one["what"], one["micro_cyx"]) for one in sh.json("wallet withdraw")["withdrawn"]] == [("earned", 3 * CYX)]

    left = sh.json("wallet unstake")
    assert left.keys() >= SENT_KEYS and left["node"]["standing"] == "withdrawable"
    for refused in ("run --name requester", "wallet stake 1"):
        sh(refused, code=2)
        assert "--reactivate" in sh.stderr
    assert sh.json("wallet stake 0 --reactivate")["node"]["standing"] == "active"
    assert sh.json("wallet withdraw")["withdrawn"] == []
    sh("wallet unstake")
    assert sh.json("wallet withdraw")["node"]["standing"] == "withdrawn"
    assert (sh.json("wallet balance", payout)["micro_cyx"], sh.json("wallet balance")["micro_cyx"]) == (103e6, 97e6)

    sh("wallet deposit 5")
    assert sh("job reclaim") == "nothing is left in escrow\n" and sh.json("wallet balance")["micro_cyx"] == 97 * CYX

    sh("chain airdrop --name node")  # with an identity `node`, the default is that of 0.2.0
    sh("wallet stake 150")
    assert sh.json("wallet balance --name node")["node"]["stake_micro_cyx"] == 150 * CYX


@pytest.mark.long
def test_a_node_starts_with_the_funds_that_the_first_release_required(sh):
    sh.start_chain()
    sh("chain airdrop --name node")  # 200 CYX
    commands.ready_line(sh.start("bootstrap", "bootstrap run --listen 127.0.0.1:0"))
    commands.ready_line(sh.start("node", "run --simulated-runner a"))
    assert "stakes what it can afford, 200.000000 CYX" in (sh.home / "node.log").read_text()
    assert sh.json("wallet balance --name node")["node"]["stake_micro_cyx"] == 200 * CYX


@pytest.mark.slow
def test_funds_left_open_by_the_first_release_are_reclaimed_and_paid_out(sh):
    with tarfile.open(RELEASE / "interrupted.tar.xz") as archive:
        archive.extractall(sh.home.parent, **DATA_ONLY)
    sh.start_chain()
    assert [sh.json(f"job reclaim --name {name}")["done"] for name in ("running", "unclosed")] == ["refunded", "closed"]
    assert sh("job reclaim --name running --json") == ""
    sh("run --name peer0", code=2)
    assert "--reactivate" in sh.stderr
    paid = sh.json("wallet withdraw --name peer0")
    assert paid["withdrawn"][-1]["what"] == "stake" and paid["node"]["standing"] == "withdrawn"
    sh("run --name peer0", code=2)
    assert "--reactivate" in sh.stderr


@pytest.mark.slow
def test_deploy_accepts_the_legacy_network_terms(sh):
    mint = sh.start_chain()["mint"]
    payer = sh.json("keygen --name payer")
    sh("chain airdrop --name payer --sol 100")
    terms = "--minimum-stake 50 --unbonding-days 5 --fee-bps 500"
    deployed = sh.json(f"chain deploy --initialise --mint {mint} {terms} --payer", payer["path"])
    assert "--fee-bps of release 0.1.0 has no effect" in sh.stderr and "--verifier-share" not in sh.stderr
    info = sh.json("chain info --program", deployed["program"])
    assert (info["minimum_stake_cyx"], info["treasury"]) == ("50.000000", payer["node"])
    assert "place-kept=5d" in deployed["waits"]


@pytest.mark.slow
def test_a_model_is_added_from_a_graph_with_two_prices(sh, tmp_path):
    unpack(RELEASE, tmp_path / "old")
    (graph,) = (tmp_path / "old").glob("home/**/*.graph")
    files = graph.rename(tmp_path / "lm.json"), graph.with_suffix(".safetensors")
    added = sh.json("models add lm --no-try --prompt-price 0.0005 --generated-price 0.002 --torch", *files)
    assert (added["prompt_rate_micro_cyx"], added["generated_rate_micro_cyx"], sh.stderr) == (500, 2000, "")
    assert sh.json("models price lm --generated-price 0.004")["generated_rate_micro_cyx"] == 4000
    assert sh.json("models price lm --prompt-price 0.003")["generated_rate_micro_cyx"] == 4000
    assert "--prompt-price has no effect" in sh.stderr
    assert sh.json("models price lm --generated-price 0")["price_micro_cyx"] == 1  # 0 would follow the throughput
    for refused in ("price lm", "price lm 1 --generated-price 2", "add other --gguf owner/repository"):
        sh(f"models {refused}", code=2)


@pytest.mark.long
def test_simulations_accept_legacy_flags_and_print_legacy_keys(sh):
    assert set(OLD_CHEATS.values()) <= CHEATS.keys() and not OLD_CHEATS.keys() & CHEATS.keys()
    report = sh.json("sim run --real --peers 2 --jobs 1 --minutes 0.1 --k 5 --prompts 100% --cheat lazy")
    assert len(re.findall("^warning: ", sh.stderr, re.MULTILINE)) == 4
    for option in ("--peers 4", "--buyers 2", "--prompt-jobs 100%", "--cheat faker"):
        assert option in report["command"]
    assert (report["mode"], report["unfinished"]) == ("virtual", 0)
    (row,) = sh.json("sim compare --seeds 1 --peers 5 --jobs 1 --minutes 0.1")
    assert (row["name"], row["completed"]) == ("cyxnode", 1) and 0 < row["award_p50_ms"] < row["complete_p50_ms"]


async def test_work_seconds_cancel_the_job(autojump_clock):
    cancelled = []

    async def cancel():
        cancelled.append(trio.current_time())
        await trio.lowlevel.checkpoint()

    JOB_TIMEOUT_S.set(10)
    async with cancelling(cancel, lambda: True, Console(quiet=True)):
        await trio.sleep(60)
    assert cancelled == [10]


@pytest.mark.long
def test_the_commands_of_the_first_releases_readme_work(sh):
    sh.start_chain()
    commands.ready_line(sh.start("bootstrap", "bootstrap run --listen 127.0.0.1:0"))
    funds = {"n1": "--faucet", "n2": "--faucet", "n3": "--faucet", "n4": "--faucet --verify-only"}
    started = {name: sh.start(name, f"run --name {name} {how} --metrics 127.0.0.1:0") for name, how in funds.items()}
    nodes = [commands.ready_line(process) for process in started.values()]
    assert {len(node["execution_class"]) for node in nodes} == {64}
    commands.until(lambda: sh.json("chain info")["nodes"] == 4, "four jurors")

    digits = sh.json("submit train --wait --faucet --allow-unsandboxed", commands.EXAMPLES / "digits.toml")
    assert digits.keys() >= JOB_KEYS and digits["validation_accuracy"] > 0.9
    assert sh.json("job status", digits["job_id"])["max_cost_micro_cyx"] == 5 * CYX
    audit = sh.json("job audit", digits["job_id"])
    buyer = sh.json("wallet balance")["address"]
    assert audit == sh.json("job audit", digits["receipt"]) and audit["signed_by"] == [buyer]
    assert audit["ranking"][0]["estimated_ms"] > 0 and audit["price_is_limit"] is False

    def metrics():
        texts = [
            httpx.get(f"{node['metrics']}/metrics", timeout=commands.HANG_S, trust_env=False).text for node in nodes
        ]
        samples = re.findall(r"^cyxnode_(\w+)\S* (\S+)$", "".join(texts), re.MULTILINE)
        return {name: sum(float(value) for one, value in samples if one == name) for name, *_ in ROWS}

    commands.until(lambda: metrics()["jobs_settled_total"], "the worker is paid")
    counted = metrics()
    assert [counted[f"jobs_{what}_total"] for what in ("won", "claimed", "settled", "failed")] == [1, 1, 1, 0]
    assert 2 <= counted["verdicts_total"] <= counted["seats_taken_total"] and counted["jobs_announced_total"] >= 1

    unpack(RELEASE, sh.home / "old")
    (graph,) = (sh.home / "old").glob("home/**/*.graph")
    files = graph.rename(sh.home / "lm.json"), graph.with_suffix(".safetensors")
    sh("models add tiny-lm --no-try --prompt-price 0.0005 --generated-price 0.002 --torch", *files)
    assert sh.json("submit infer --model none --prompt A --wait-seconds 1", code=7)["status"] == "unsold"
    commands.until(lambda: '"nodes": 4' in sh("market models --json"), "all offer it")
    assert sh.json("market models")["prompt_rate_micro_cyx"] == [500, 500]
    infer_command = "submit infer --model tiny-lm --prompt harbour --num-predict 8 --k 3 --wait-seconds 600"
    sh(f"{infer_command} --budget 0.0001", code=2)  # the jurors' fees alone are more
    answer = sh.json(f"{infer_command} --work-seconds 3600")
    (only,) = answer["results"]
    assert answer.keys() >= JOB_KEYS and (answer["result"], answer["tokens_generated"]) == (only["text"], 8)
    assert only["cost_micro_cyx"] == answer["cost_micro_cyx"] > 0 and answer["prompt_tokens"] == only["prompt_tokens"]
    claim = bytes.fromhex(json.loads(Path(answer["receipt"]).read_text())["evidence"]["claims"][-1]["file"])
    assert answer["proof"]["hash"] == sha256(claim).hexdigest() and len(answer["proof"]["signature"]) == 128

    worker = next(name for name, node in zip(funds, nodes, strict=True) if node["node"] == audit["winner"])
    assert [one["what"] for one in sh.json(f"wallet withdraw --name {worker}")["withdrawn"]] == ["earned"]
    assert sh.json(f"wallet unstake --name {worker}")["node"]["standing"] == "unbonding"
    assert started[worker].wait(commands.HANG_S) == 0
