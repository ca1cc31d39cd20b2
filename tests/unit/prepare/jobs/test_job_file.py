"""An unknown setting in a job file is refused with the name that was probably meant."""

from __future__ import annotations

from pathlib import Path

import pytest

from cyxnode.prepare.jobs.job_file import read_job
from cyxnode.protocol.errors import LocalError

JOB = "from torch import nn\nmodel, data = nn.Linear(4, 1), None\n"


@pytest.mark.parametrize(
    ("line", "meant"),
    [
        ("epoch = 3", "epochs"),
        ("weight_decai = 0.1", "weight_decay"),
        ("replicas = 2", "rename it to nodes"),
        ("device = 'cpu'", "rename it to required_device"),
    ],
)
def test_a_misnamed_setting_is_refused(tmp_path: Path, line: str, meant: str) -> None:
    job = tmp_path / "job.py"
    job.write_text(JOB + line)
    with pytest.raises(LocalError, match=f"{line.split()[0]}: has no effect in a job file .fix: .*{meant}"):
        read_job(job)


@pytest.mark.parametrize(
    ("lines", "nodes", "rounds"),
    [
        ("nodes = 4", 4, None),
        ("nodes, rounds = 4, 2\nepochs = 2 * rounds\nbatch_size = 64 // nodes", 4, 2),
        ("rounds = 3\nepochs = rounds", None, None),
        ("nodes = [1, 2]\nNODES = len(nodes)\nepochs = NODES", None, None),
    ],
)
def test_nodes_and_rounds_are_settings_unless_the_file_means_something_else(tmp_path, lines, nodes, rounds):
    (tmp_path / "job.py").write_text(JOB + lines)
    terms = read_job(tmp_path / "job.py")[1]
    assert (terms.nodes, terms.rounds) == (nodes, rounds)


def test_a_device_can_be_required(tmp_path: Path) -> None:
    job = tmp_path / "job.py"
    job.write_text(JOB + "required_device = 'cuda'")
    assert read_job(job)[1].device == "cuda"
    job.write_text(JOB + "required_device = 'gpu'")
    with pytest.raises(LocalError, match=r"required_device: 'gpu' is not allowed .fix: cpu or cuda"):
        read_job(job)


def test_a_helper_variable_is_allowed_beside_the_real_setting(tmp_path: Path) -> None:
    job = tmp_path / "job.py"
    job.write_text(JOB + "lr = 0.1\nlearning_rate = lr / 2")
    assert read_job(job)[0].recipe.learning_rate == 0.05


def test_variables_of_the_file_are_not_taken_for_settings_that_it_could_not_know(tmp_path):
    job = tmp_path / "job.py"
    job.write_text(
        "from torch import nn\n"
        "size, max_length, max_len, categorical, max_costs = 32, 7, 2, True, 1\n"
        "model = nn.Linear(size + max_length, max_len + max_costs, bias=categorical)\n"
        "data = 'table.csv'\n"
    )
    read = read_job(job)[0]
    assert (read.size, read.max_length, read.categorical or None) == (None, None, None)


def terms_in(folder, source, **flags):
    (folder / "job.py").write_text(JOB + source)
    return read_job(folder / "job.py", flags)[1]


def test_limits_on_jurors_apply_although_the_file_reads_them(tmp_path):
    assert terms_in(tmp_path, "MIN_JURORS = 2; str(MIN_JURORS)").min_jurors == 2
    for name in ("no_jury", "NO_JURY"):
        terms = terms_in(tmp_path, f"node = 'anna'; {name} = True; str((node, {name}))")
        assert (terms.no_jury, terms.sellers.names) == (True, ("anna",))


@pytest.mark.parametrize(
    ("name", "value"),
    [
        *(("MAX_COST", 0.001), ("Max_Cost", "5 CYX"), ("BUDGET", 3), ("node", "anna"), ("NODE", ["anna", "ben"])),
        *(("REGION", "eu"), ("wait", "10m"), ("INSTALMENT", "90s"), ("SECOND_IS_WORTH", 1), ("MEMORY_MB", 2_000)),
        *(("REQUIRED_DEVICE", "cuda"), ("replace_after", 60), ("NO_JURY", True)),
    ],
)
@pytest.mark.parametrize(
    "form",
    ["{0} = {1}; str({0})", "if model:\n    {0} = {1}", "{0}, _ = {1}, 0", "globals().update({0}={1})", "[{0} := {1}]"],
)
def test_a_limit_applies_whatever_else_the_file_does_with_it(tmp_path, name, value, form):
    expected = terms_in(tmp_path, "", **{name.lower(): value})
    assert terms_in(tmp_path, form.format(name, repr(value))) == expected != terms_in(tmp_path, "")


def test_an_imported_limit_applies_and_a_flag_overrules_the_file(tmp_path):
    (tmp_path / "limits_of_the_lab.py").write_text("MAX_COST = 2")
    assert terms_in(tmp_path, "from limits_of_the_lab import *").max_cost == 2_000_000
    source = "MAX_COST = 2; max_cost = 3; second_is_worth = 1"
    assert terms_in(tmp_path, source, max_cost=9, value_of_time=0) == terms_in(tmp_path, "max_cost = 9")


@pytest.mark.parametrize(
    "source",
    [
        "for node in ['a', 'b']:\n    node = node.upper()",
        "node = None\nfor region, (wait, node) in [('eu', ('1m', 'a'))]:\n    pass",
        "for epoch in range(2):\n    for epochs in (0,):\n        pass",
        "node = wait = 0; str((node, wait))",
        "queue = [1, 2]\nwhile queue:\n    node = queue.pop()\nfor node in range(2):\n    str(node)",
        "for node in 'ab':\n    pass\nfor _edge in [(0, 1)]:\n    node, _ = _edge",
        "def walk():\n    node = 'a'\n_names = [node for node in 'ab']",
        "from os import wait\nclass Node: ...\nbudget = None",
    ],
)
def test_the_files_own_variables_are_no_limits(tmp_path, source):
    assert terms_in(tmp_path, source) == terms_in(tmp_path, "")


@pytest.mark.parametrize(
    ("source", "message"),
    [
        ("node = []", "node: .* is not allowed"),
        ("wait = 600", "wait: 600 is not a duration"),
        ("if model:\n    NO_JURY = 1", "NO_JURY: 1 is not allowed"),
        ("node = 'anna'\nfor node in range(2):\n    pass", "node: is a limit, and also a loop's variable"),
        ("for node in 'ab':\n    pass\nnode, _ = 'anna', 0", "node: is a limit, and also a loop's variable"),
        ("for node in 'ab':\n    pass\nfor _ in 'a':\n    node = str('anna')", "node: is a limit, and also a loop's"),
        ("node = str('anna')\nfor node in range(2):\n    pass", "node: is a limit, and also a loop's variable"),
        ("BUDGET = 3; budget = BUDGET / 3", "budget: sets budget a second time"),
        ("max_cost = 3; del max_cost", "max_cost: is not defined when the job is read"),
    ],
)
def test_a_limit_that_cannot_apply_is_refused(tmp_path, source, message):
    with pytest.raises(LocalError, match=message):
        terms_in(tmp_path, source)
