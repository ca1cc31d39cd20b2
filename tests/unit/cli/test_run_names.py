"""Lists everything that takes a job, an adapter, weights or a receipt, and checks that a run's name works there.

The home has two fine-tunings called "twin", so whatever looks that name up says that it matches two jobs.
"""

import inspect
import re
from contextlib import closing

import click
import pytest
from msgspec.structs import replace

import cyxnode
from cyxnode.cli.main import cli
from cyxnode.client.account import find_account
from cyxnode.client.record.entries import RunLink, RunSettings
from cyxnode.client.record.store import RunRecord
from cyxnode.client.requester.adapter import AdapterPlan
from cyxnode.client.requester.offline import open_offline_session
from cyxnode.extensions.serving.buyer.chat.naming import find_own_model
from cyxnode.ledger.identity_journal import open_buyer_journal
from support.market.chronicles import NAMED, PLACED, SETTLED, write

JOB_COMMANDS = """
    accept audit cancel checkpoint delete discard explain files logs metrics rerun result retry status sync trace watch
"""
COMMANDS = {
    **{f"job {name} job_id": f"job {name} twin" for name in JOB_COMMANDS.split()},
    "job checkpoint job_id": "job checkpoint twin --output out",
    "job sync job_id": "job sync twin PATTERN",
    "job adapter weights": "job adapter file twin --output out",
    "job rerun model": "job rerun single --model twin",
    "job rerun adapter": "job rerun single --adapter twin",
    "finetune model": "finetune twin file",
    "finetune adapter": "finetune me/base file --adapter twin",
    "finetune model of a sweep": "finetune twin file --seed 0,1",
    "submit predict weights": "submit predict file --weights twin",
    "export source": "export twin --output out",
    "export push": "export twin --push me/adapter",
    "receipt show source": "receipt show twin",
    "receipt verify source": "receipt verify twin",
    "receipt verify result": "receipt verify file --result twin",
    "models add place": "models add mine --from twin",
    "models add torch": "models add mine --torch file twin",
}
"""By command and parameter, a command line that gives it the name."""
SERVED_MODELS = {"chat model", "eval adapter", "submit infer model"}
"""These join the network first, and then ask `find_own_model`, as do `cyxnode.chat`, `evaluate` and `infer`."""
NOT_RUNS = {
    "data add source",
    "evict job",  # A node knows only the ids of other people's jobs.
    *(f"{command} job" for command in ("submit train", "submit predict", "treasury decoy")),  # job files
    *(f"models {command} model" for command in ("add", "price", "remove", "show")),  # names in the registry
}
FUNCTIONS = {
    "export adapter": lambda: cyxnode.export("twin", "out"),
    "push_to_hub adapter": lambda: cyxnode.push_to_hub("twin", "me/adapter"),
    "finetune model": lambda: cyxnode.finetune("twin", "file"),
    "finetune adapter": lambda: cyxnode.finetune("me/base", "file", adapter="twin"),
    "sweep model": lambda: cyxnode.sweep("twin", "file", seed=[0, 1]),
    "sweep adapter": lambda: cyxnode.sweep("me/base", "file", adapter="twin", seed=[0, 1]),
    "estimate model": lambda: cyxnode.estimate("twin", "file"),
    "estimate adapter": lambda: cyxnode.estimate("me/base", "file", adapter="twin"),
}
CLIENT_METHODS = ("accept", "cancel", "files", "logs", "record", "result", "retry", "usage", "watch")
RUN_PARAMETER = re.compile(r"job|job_ids?|adapter|weights|model|result|receipt|source")


@pytest.fixture(autouse=True)
def _twins(home, monkeypatch):
    monkeypatch.chdir(home.parent)
    (home.parent / "file").touch()
    with closing(RunRecord.create(home / "requester")) as record:
        record.set_settings(RunSettings(kind="finetune", spec={"model": "me/base", "data": "file"}))
    plan = AdapterPlan({"base_model_name_or_path": "me/base"}).encode()
    with closing(open_buyer_journal(home / "requester" / "journal")) as journal:
        for number, (name, link) in enumerate([("twin", ""), ("twin", ""), ("single", RunLink(record.id, 1).encode())]):
            placed = replace(PLACED, name=name, adapter=plan, run=link)
            write(journal, (placed, replace(NAMED, job=bytes([100 + number]) * 32), *SETTLED[2:]))


def parameters(group=cli, path=""):
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        if isinstance(command, click.Group):
            yield from parameters(command, f"{path}{name} ")
        yield from (f"{path}{name} {one.name}" for one in command.params if RUN_PARAMETER.fullmatch(one.name))


def test_the_list_has_every_parameter_that_may_name_a_run():
    found = {parameter.replace("job_ids", "job_id") for parameter in parameters()}
    assert found - COMMANDS.keys() - SERVED_MODELS == NOT_RUNS
    methods = inspect.getmembers(cyxnode.Client, inspect.isfunction)
    assert {
        name for name, method in methods if name[0] != "_" and "job" in inspect.signature(method).parameters
    } == set(CLIENT_METHODS)


@pytest.mark.parametrize("line", COMMANDS.values())
def test_a_command_takes_a_runs_name(command, line):
    assert "'twin' matches 2 jobs" in command(*line.split()).err


@pytest.mark.parametrize("name", FUNCTIONS)
def test_a_function_takes_a_runs_name(name):
    with pytest.raises(cyxnode.LocalError, match=f"{name.split()[1]}: 'twin' matches 2 jobs"):
        FUNCTIONS[name]()


@pytest.mark.parametrize("method", CLIENT_METHODS)
def test_a_client_takes_a_runs_name(monkeypatch, method):
    monkeypatch.setattr(
        "cyxnode.client.requester.client.open_session", lambda account: open_offline_session(account, "")
    )
    with cyxnode.Client() as client, pytest.raises(cyxnode.LocalError, match="'twin' matches 2 jobs"):
        list(getattr(client, method)("twin"))


async def test_a_served_model_is_looked_up_among_the_runs():
    async with open_offline_session(find_account(), "") as session:
        with pytest.raises(cyxnode.LocalError, match="'twin' matches 2 jobs"):
            await find_own_model(session, "twin")
