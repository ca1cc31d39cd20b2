"""A network of release 0.1.0 that was killed with escrows open: see `145b2eb/record_interrupted.py`."""

import json
import shutil
import tarfile
from base64 import b64decode, b64encode
from contextlib import closing
from dataclasses import asdict
from pathlib import Path

import pytest
import trio

from cyxnode.client.profile import load_key
from cyxnode.client.requester.job_index import open_job_index
from cyxnode.client.requester.summary import summarise
from cyxnode.extensions.serving.models.record import NOT_CONVERTED, read_registry, remove_record
from cyxnode.extensions.serving.provider.legacy import read_migrated
from cyxnode.extensions.serving.provider.serving import open_models
from cyxnode.ledger.client.ledger import LedgerClient
from cyxnode.ledger.contracts.layout import LOCAL_PROGRAM_ID
from cyxnode.ledger.deployment.founding import program_elf
from cyxnode.ledger.deployment.genesis import ensure_genesis
from cyxnode.ledger.deployment.network import DeploymentPlan, deploy_network
from cyxnode.ledger.identity_journal import open_node_journal
from cyxnode.ledger.journal import LevelJournal
from cyxnode.ledger.legacy.first_program import LOCAL_PROGRAM
from cyxnode.ledger.leveldb_files import read_records
from cyxnode.ledger.migrations import first_release_journal
from cyxnode.ledger.migrations.first_release_chain import migrate_chain
from cyxnode.ledger.runtime.addresses import LOCAL_MINT, TOKEN_PROGRAM, local_keypair
from cyxnode.ledger.runtime.token import read_token_account
from cyxnode.ledger.server.direct import DirectRpc
from cyxnode.protocol import stored
from cyxnode.protocol.contract.instructions import Deposit, Stake, Withdraw
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.evidence.frozen import receipt1
from cyxnode.protocol.evidence.receipt import load_receipt, verify_receipt
from cyxnode.protocol.units import base58
from cyxnode.scheduler.contract import events as facts
from cyxnode.scheduler.peers.known import PREFIX, KnownPeer
from releases.stored_home import open_chain, unpack
from support.harness.archives import DATA_ONLY
from support.harness.databases import needs_plyvel, plyvel
from support.processes import commands

RELEASE = Path(__file__).parent / "145b2eb"


@pytest.fixture
def home(tmp_path):
    with tarfile.open(RELEASE / "interrupted.tar.xz") as archive:
        archive.extractall(tmp_path, **DATA_ONLY)
    return tmp_path / "home"


@pytest.fixture
def expected(home):
    return json.loads((home.parent / "expected.json").read_text())


def listed_in_a_copy(home):
    """List the jobs of a copy, because listing migrates the LevelDB to SQLite."""
    copy = home.parent / "copy"
    shutil.copytree(home / "requester" / "journal", copy / "requester" / "journal")
    for path in (home / "requester").iterdir():
        if path.name != "journal":
            (copy / "requester" / path.name).symlink_to(path)
    return json.loads(json.dumps(listed(copy)).replace(str(copy), str(home)))


OUTCOMES = {"settled": "completed", "unsold": "unsold"}  # A job in any other state of that release has failed.


def listed(home, name="requester"):
    with open_job_index(home, name) as book:
        return [json.loads(json.dumps(asdict(summarise(job_log, running=False)))) for job_log in book.latest(99)]


def test_every_job_is_listed_as_that_release_listed_it(home, expected):
    assert {job["status"] for job in expected["jobs"]["requester"]} == {"settled", "fraud", "unsold", "bidding"}
    for name, jobs in expected["jobs"].items():
        for job in filter(lambda job: job["left"], jobs):  # its cost is unknown until the chain is asked, and not 0
            job["cost_micro_cyx"] = None
            del job["reason"]
        for job in jobs:
            job |= {"outcome": OUTCOMES.get(job.pop("status"), "failed"), "detached": job.pop("left")}
        assert [{key: now[key] for key in job} for now, job in zip(listed(home, name), jobs, strict=True)] == jobs


@pytest.mark.parametrize("stamp", [None, b"2"])
@needs_plyvel
def test_a_journal_that_a_later_release_has_added_to_keeps_the_jobs_of_both(home, stamp):
    before = listed_in_a_copy(home)
    path = home / "requester" / "journal"
    placement = facts.Placed(kind="train", what="work_seconds", price_limit=7, results="")
    with closing(plyvel.DB(str(path))) as database:
        database.put(first_release_journal.record_key(9, 1), stored.encode(facts.Record(2_000_000_000_000, placement)))
        database.put(b"jobs", (9).to_bytes(8, "big"))
        if stamp:
            database.put(b"format", stamp)
            (path / "FORMAT").write_bytes(stamp)
    LevelJournal(path).close()
    newest, *older = listed(home)
    assert (newest["job_id"], newest["outcome"], newest["budget_micro_cyx"], older) == ("draft-9", None, 7, before)


@needs_plyvel
def test_a_migration_that_is_killed_loses_no_record_and_runs_again(home, monkeypatch):
    path = home / "requester" / "journal"
    jobs = listed_in_a_copy(home)
    before = read_records(path)
    with monkeypatch.context() as patch:
        patch.setattr(first_release_journal, "archived_record", lambda job: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            LevelJournal(path)
    assert read_records(path) == before | {b"format": b"2"}
    LevelJournal(path).close()
    assert listed(home) == jobs


def test_a_node_keeps_its_known_peers(home):
    path = home / "peer1" / "journal"
    before = [value for key, value in read_records(path).items() if key.startswith(PREFIX) and value]
    peers = [stored.decode(value, KnownPeer, "a peer") for value in before]
    with closing(open_node_journal(path)) as journal:
        after = {key: stored.decode(value, KnownPeer, "a peer") for key, value in journal.items(PREFIX)}
    assert peers and after == {PREFIX + peer.node: peer for peer in peers}


def test_receipts_of_every_ending_verify_and_no_changed_one_does(home):
    key = load_key(home / "requester" / "key.json")
    receipts = [load_receipt(path.read_bytes()) for path in sorted(home.parent.glob("*.receipt.json"))]
    assert {one["status"] for one in receipts} == {"OK", "FRAUD", "UNSOLD"}
    assert any("handovers" in one["evidence"] for one in receipts)

    def flipped(text):
        data = bytearray(b64decode(text))
        data[len(data) // 2] ^= 1
        return b64encode(data).decode()

    for one in receipts:
        assert verify_receipt(one)
        with pytest.raises(LocalError, match="completed_in_ms"):
            verify_receipt(one | {"completed_in_ms": 1})
        evidence = one["evidence"]
        used = [
            "announce",
            "outcome",
            *(["certificate"] if one["worker"] else []),
            *(["claim"] if one["result"] else []),
        ]
        forgeries = [{"evidence": evidence | {name: flipped(evidence[name])}} for name in used]
        forgeries += [{"evidence": evidence | {"handovers": []}}] if "handovers" in evidence else []
        forgeries += [{"price_micro_cyx": 1}, {"status": "PARTIAL"}, {"open_slot": 1}, {"metrics": {"best_epoch": 1}}]
        forgeries += [
            {"paid": one["paid"] | {"worker": 1}},
            {"committee": [one["requester"], *one["committee"][1:]][::-1] * 2},
        ]
        for forgery in forgeries:  # by the buyer, who can sign the receipt again
            with pytest.raises(LocalError):
                verify_receipt(receipt1.sign(one | forgery, key))


def test_gguf_and_ollama_models_keep_their_ids_and_a_moved_file_is_found(home):
    ids = {path.stem for path in (home / "models").iterdir()}
    (home / "files").mkdir()
    (home / "files" / "smol.gguf").touch()
    assert {fault.reason for fault in read_registry([home / "models"])[1]} == {NOT_CONVERTED}
    for _ in ("migrated", "read again"):
        (served, smol), faults = read_migrated([home / "models"])
        assert ({served.short_id, smol.short_id}, faults) == (ids, ())
        assert (smol.record.price, smol.files) == (3000, (home.resolve() / "files" / "smol.gguf",))
        assert (served.record.price, served.record.server_model) == (1, "smollm2:135m")
    remove_record(served), remove_record(smol)
    assert not list((home / "models").iterdir())


def test_a_starting_node_converts_the_old_models(home):
    folder = home / "models"
    next(path for path in folder.glob("*.json") if b'"ollama"' in path.read_bytes()).unlink()  # it would be contacted

    async def start():
        async with open_models(object(), [folder], budget=1) as registry:  # no torch model needs the runner
            return [one.registered.record.price for one in registry.served], registry.faults

    assert trio.run(start) == ([3000], ())


def test_a_model_that_cannot_be_converted_says_why_and_stays_untouched(tmp_path):
    unpack(RELEASE, tmp_path)
    folder = tmp_path / "home" / "models"
    next(folder.glob("*.graph")).write_text("{}")
    before = {path: path.read_bytes() for path in folder.iterdir()}
    models, (fault,) = read_migrated([folder])
    assert not models and ".graph or " in fault.reason
    assert {path: path.read_bytes() for path in folder.iterdir()} == before


def test_deploy_refuses_to_replace_the_old_program(home):
    with open_chain(home) as cluster:
        plan = DeploymentPlan(cluster.faucet, local_keypair("program"), program_elf(), upgrade=True)
        count = cluster.transaction_count
        with pytest.raises(LocalError, match="would strand"):
            trio.run(lambda: deploy_network(DirectRpc(cluster), plan, warn=print))
        assert cluster.transaction_count == count


@pytest.mark.slow
def test_a_chain_with_both_programs_keeps_its_supply_and_every_stake_can_be_withdrawn(home, expected):
    def lamports(cluster):
        return sum(account.lamports for _, account in cluster.store.accounts())

    def ledger(cluster, name):
        return LedgerClient(DirectRpc(cluster), load_key(home / name / "key.json"), LOCAL_PROGRAM_ID)

    with open_chain(home) as cluster:
        trio.run(ensure_genesis, cluster)  # as release 0.2.0 did
        trio.run(ledger(cluster, "peer3").submit, Deposit(70, 0), Stake(50))
        before = lamports(cluster), cluster.transaction_count
        migrate_chain(cluster, cluster.store)
    with open_chain(home) as cluster:
        assert (lamports(cluster), cluster.transaction_count) == before
        tokens = [read_token_account(one.data) for _, one in cluster.program_accounts(bytes(TOKEN_PROGRAM))]
        supply = int.from_bytes(cluster.account(LOCAL_MINT).data[36:44], "little")
        assert sum(one.amount for one in tokens if one) == supply
        for name, was in expected["wallets"].items():
            client = ledger(cluster, name)
            node = was["node"] or {"stake_micro_cyx": 0, "earned_micro_cyx": 0}
            owed = was["micro_cyx"] + node["stake_micro_cyx"] + node["earned_micro_cyx"]
            for buyer, escrow in expected["escrows"].items():
                owed += escrow["shares"].get(name, 0)
                if buyer == name:
                    dust = escrow["paid"] // 10 // 5 - sum(escrow["shares"].values())
                    owed += escrow["budget"] - escrow["paid"] + dust
            if purse := trio.run(client.purse, client.signer):
                assert purse.stake == node["stake_micro_cyx"] + 50 * (name == "peer3")
                trio.run(client.submit, Stake(-purse.stake), Withdraw(purse.stake + purse.balance, 0))
            assert trio.run(client.wallet, client.signer).micro_cyx == owed, name


@pytest.mark.slow
def test_jobs_that_were_open_are_paid_or_refunded_and_say_so(home, expected):
    def run(*arguments, name="requester", code=0):
        done = commands.in_process(
            home, *arguments, "--rpc", ready["url"], "--json", *(["--name", name] if name else [])
        )
        assert done.returncode == code, done.stderr
        return json.loads(done.stdout.splitlines()[0])

    with commands.started(home, "chain", "run", "--port", "0", "--json", log=home / "chain.log") as chain:
        ready = commands.ready_line(chain)
        for name in ("requester", "running"):
            job = run("job", "list", name=name)
            assert (job["outcome"], job["cost_micro_cyx"], job["detached"]) == ("cancelled", 0, False)
            assert "10.000000 CYX were refunded" in run("job", "result", job["job_id"], name=name, code=7)["reason"]
        assert run("wallet", "balance", "--program", base58(LOCAL_PROGRAM), name="running")["micro_cyx"] == 10**8
        for name, brings in (("paid", "answers"), ("unclosed", "weights")):
            result = run("job", "result", expected["jobs"][name][0]["job_id"], name=name)
            spent = 10**8 - run("wallet", "balance", name=name)["micro_cyx"]
            assert result["outcome"] == "completed" and Path(result[brings]).stat().st_size
            assert 0 <= result["cost_micro_cyx"] - spent < 3 < spent  # what does not divide among three verifiers
            assert run("receipt", "verify", result["receipt"], name=None)["valid"]
        for path in home.parent.glob("*.receipt.json"):
            assert run("receipt", "verify", str(path), name=None)["checked"][-1].startswith("chain: settle")
        assert "release 0.1.0" in str(run("wallet", "history", name="running")["what"])
