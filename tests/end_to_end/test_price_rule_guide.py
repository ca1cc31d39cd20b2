"""The commands of docs/guides/price-rules.md: a study of a price rule, and a real node that sells by it."""

import csv
import json
import re
import shlex
from pathlib import Path

import pytest

from support.harness.patience import HANG_S
from support.processes.commands import EXAMPLES, in_process, processes, ready_line

pytestmark = pytest.mark.long
GUIDE = (Path(__file__).parents[2] / "docs/guides/price-rules.md").read_text()
SMALL_STUDY = ("--seeds", "1", "--peers", "4", "--jobs", "1", "--buyers", "1", "--minutes", "0.1", "--steps", "40")


def guide_commands():
    blocks = re.findall(r"```sh\n(.*?)```", GUIDE.replace("\\\n", ""), re.DOTALL)
    return [shlex.split(line, comments=True)[1:] for block in blocks for line in block.splitlines()]


def test_a_rule_is_studied_and_then_sets_the_prices_of_a_real_node(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "examples").symlink_to(EXAMPLES)
    (rule_text,) = re.findall(r"```python\n(.*?)```", GUIDE, re.DOTALL)
    rule = tmp_path / "undercut.py"
    rule.write_text(rule_text)
    home = tmp_path / "home"
    sweep, up, submit, down = guide_commands()

    sweep[sweep.index("--vary") + 1] = "rule-share=0%,100%"  # Each value starts a process.
    study = in_process(home, *sweep, *SMALL_STUDY)
    assert study.returncode == 0, study.stderr
    rows = list(csv.DictReader((tmp_path / "runs.csv").read_text().splitlines()))
    assert float(rows[-1]["price_cyx"]) == pytest.approx(0.8 * float(rows[0]["price_cyx"]), rel=0.001)
    assert "Profit per provider" in (tmp_path / "study.html").read_text()

    with processes(home) as start:
        node = start("node", *up)
        assert ready_line(node)["price_rule"] == str(rule)

        rule.write_text("def price(job, node, market):\n    return job.secnds\n")
        refusal = in_process(home, *submit, "--wait", "5m")  # The decline ends it sooner.
        assert refusal.returncode and "its price rule has failed" in refusal.stdout + refusal.stderr
        assert "undercut.py, line 2: AttributeError" in (home / "node.log").read_text()

        rule.write_text(rule_text.replace("    return", "    print('fixed price', job.fixed_price)\n    return"))
        result = json.loads(in_process(home, *submit).stdout)
        fixed_price = float(re.findall(r"fixed price (\S+)", (home / "node.log").read_text())[-1])
        assert (result["outcome"], result["money"]["bids_micro_cyx"]) == ("completed", round(0.8e6 * fixed_price))
        assert in_process(home, *down).returncode == 0
        assert node.wait(HANG_S) == 0
