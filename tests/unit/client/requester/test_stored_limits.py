"""The limits in a home's `config.toml` hold in Python and the gateway, as they do for the commands."""

import pytest
import torch

import cyxnode
from cyxnode.cli.submit import train as train_command
from cyxnode.client.requester import client as client_module
from cyxnode.client.requester.stored_limits import TRAIN, spec_with_stored_limits, stored_limits
from cyxnode.client.training import train as train_module
from cyxnode.prepare.spec import FinetuneSpec
from cyxnode.protocol.errors import LocalError
from cyxnode.scheduler.buyer.terms import terms_of
from support.gateway.runs_world import run_with, runs_world, upload
from support.processes.commands import in_process

CONFIG = """
[submit.train]
max-cost = 2.5
node = ["lab-a"]
no_jury = true
memory_mb = "900"
second_is_worth = "0.1"
wait = true
epochs = 7
run_name = "nightly"

[submit.predict]
max_cost = 3

[submit.script]
max_cost = 4

[finetune]
max_cost = "5"
"""
DATA = torch.randn(40, 2), torch.randn(40, 1)


@pytest.fixture
def home(tmp_path):
    (tmp_path / "config.toml").write_text(CONFIG)
    return tmp_path


def test_only_limits_are_taken_and_a_given_value_wins(home):
    limits = {"max_cost": 2.5, "node": ["lab-a"], "no_jury": True, "memory_mb": 900, "value_of_time": "0.1"}
    assert stored_limits(home, TRAIN, {"max_cost": None}) == limits
    given = {"max_cost": 9, "min_jurors": 2, "value_of_time": 1}
    assert stored_limits(home, TRAIN, given).keys() == {"node", "memory_mb"}
    assert stored_limits(home, ("chat",), {}) == {}
    assert spec_with_stored_limits(home, FinetuneSpec.parse({"model": "a/b"})).terms().max_cost == 5_000_000


def test_an_invalid_stored_limit_is_refused_with_its_place(home):
    (home / "config.toml").write_text('[submit.train]\nmax_cost = "two"\n')
    with pytest.raises(LocalError, match=r"max_cost in \[submit\.train\] of .*config\.toml"):
        stored_limits(home, TRAIN, {})


@pytest.mark.slow
def test_each_kind_of_job_that_a_client_submits_gets_the_limits_of_its_command(home):
    (home / "project").mkdir()
    (home / "project" / "run.py").write_text("print(1)\n")
    model = torch.nn.Linear(2, 1)
    model.load_state_dict({"weight": torch.ones(1, 2), "bias": torch.zeros(1)})
    jobs = [
        cyxnode.Job(model=model, data=DATA, batch_size=8),
        cyxnode.PredictJob(model=model, data=DATA[0]),
        cyxnode.ScriptJob(home / "project" / "run.py"),
    ]
    terms = [client_module._request_for(job, home / "requester", max_cost=None).terms for job in jobs]
    assert [one.max_cost for one in terms] == [2_500_000, 3_000_000, 4_000_000]
    assert [one.sellers.names for one in terms] == [("lab-a",), (), ()]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("lines", "flags", "expected"),
    [
        ("", [], (2_500_000, ("lab-a",), True)),
        ('max_cost = 1\nnode = "lab-b"\nmin_jurors = 1', [], (1_000_000, ("lab-b",), False)),
        ("max_cost = 100", [], (2_500_000, ("lab-a",), True)),
        ("max_cost = 1", ["--max-cost", "9"], (9_000_000, ("lab-a",), True)),
        ("", ["--unset", "max_cost"], (0, ("lab-a",), True)),
    ],
)
def test_a_stored_limit_never_replaces_that_of_a_job_file(home, monkeypatch, lines, flags, expected):
    job = home / "job.py"
    job.write_text(
        f"import torch\nmodel = torch.nn.Linear(2, 1)\ndata = torch.randn(80, 2), torch.randn(80, 1)\n{lines}"
    )
    submitted = []
    monkeypatch.setattr(train_command, "submit_training", lambda *arguments: submitted.append(arguments[3]) or 0)
    assert in_process(home, "submit", "train", str(job), "--dry-run", *flags).returncode == 0
    if not flags:
        submitted.append(client_module._request_for(job, home / "requester").terms)
    assert {(terms.max_cost, terms.sellers.names, terms.no_jury) for terms in submitted} == {expected}


@pytest.mark.slow
def test_train_applies_the_stored_limits(home, monkeypatch):
    monkeypatch.setattr(train_module, "check_reachable", lambda client: None)
    monkeypatch.setattr(train_module, "run_training", lambda training, *_, **__: training.request.terms)
    terms = cyxnode.train(torch.nn.Linear(2, 1), DATA, batch_size=8, client=cyxnode.Client(home=home))
    assert (terms.max_cost, terms.sellers.names, terms.no_jury) == (2_500_000, ("lab-a",), True)


@pytest.mark.parametrize(("given", "max_cost"), [({}, 4_000_000), ({"max_cost": 9}, 9_000_000)])
def test_run_script_applies_the_stored_limits(home, monkeypatch, given, max_cost):
    def make_request(job, terms, identity):
        raise LookupError(terms.max_cost)

    run_script = cyxnode.run_script
    monkeypatch.setitem(run_script.__globals__, "check_reachable", lambda client: None)
    monkeypatch.setitem(run_script.__globals__, "script_job_request", make_request)
    with pytest.raises(LookupError, match=f"^{max_cost}$"):
        run_script("run.py", client=cyxnode.Client(home=home), **given)


@pytest.mark.slow
async def test_a_run_of_the_gateway_gets_the_stored_limits(tmp_path, monkeypatch, autojump_clock):
    (folder := tmp_path / "requester").mkdir()
    async with runs_world(folder, monkeypatch) as world, world.gateway() as http:
        (tmp_path / "config.toml").write_text('[finetune]\nmax_cost = "0.000001"\n')
        settings = {"model": "me/Tiny", "data": await upload(http)}
        run = await run_with(http, (await http.post("/runs", json=settings)).json()["id"])
        assert (run["status"], run["jobs"]) == ("failed", []) and "max_cost" in str(run["error"])


@pytest.mark.parametrize("table", ["", "[submit]", "[train]"])
def test_a_misplaced_limit_is_refused_as_by_the_command(tmp_path, table):
    (tmp_path / "config.toml").write_text(f"{table}\nmax_cost = 1\n")
    with pytest.raises(LocalError, match=r"max_cost in .*config.toml has no effect .fix: move it to \[submit.train\]"):
        stored_limits(tmp_path, TRAIN, {})


def test_the_settings_of_other_commands_are_no_misplaced_limits(tmp_path):
    (tmp_path / "config.toml").write_text('[run]\nregion = "eu"\nwait = "1m"\n[chat]\nbudget = 1\n')
    assert stored_limits(tmp_path, TRAIN, {}) == stored_limits(tmp_path, ("finetune",), {}) == {}


def test_a_tiny_stored_amount_holds(tmp_path):
    (tmp_path / "config.toml").write_text("[submit.train]\nmax_cost = 0.000001\n")
    assert terms_of(stored_limits(tmp_path, TRAIN, {})).max_cost == 1
