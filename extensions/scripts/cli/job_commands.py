"""What the `job` commands show and do for a script job."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from ....cli.job.accounts import account_for
from ....cli.job.extension import JobDetails, KindCommands, LiveFacts, Rerunner
from ....cli.options.display import current_display
from ....client.account import Account
from ....client.profile import Profile
from ....client.requester.job_index import JobIndex
from ....client.requester.result import Result
from ....client.requester.script_results import StoredScript
from ....client.seeds import SeedSources
from ....common.text import plain
from ....protocol.errors import LocalError
from ....scheduler.buyer.log.job_log import JobLog
from ..buyer.recipe import read_recipe
from ..buyer.script_command import ScriptCommand, command_json, script_command
from .files import save_script_files, script_result
from .rerun import rerun_script

COMMAND_LISTED_CHARS = 400  # `job status` has all of a longer one.
COMMIT_LISTED_CHARS = 8


class ScriptJobCommands(KindCommands):
    """`view.py` and `usage.py` are imported late, because `job list` needs none of the libraries that they load."""

    def details(self, job_log: JobLog) -> JobDetails:
        if (command := script_command(job_log)) is None:
            return JobDetails("", [], command_json(None))
        return JobDetails(_command_cell(command), _command_lines(command), command_json(command))

    def status_lines(self, result: Result) -> list[str]:
        from .view import advice_lines

        return [f"exit code     {result.exit_code}", *advice_lines(result)] if "manifest" in result.files else []

    def status_fields(self, result: Result) -> dict[str, Any]:
        from .view import script_fields

        return script_fields(result)

    def live_facts(self, account: Callable[[], Account], script: StoredScript, *, may_run: bool) -> LiveFacts:
        from .usage import current_usage, usage_facts

        return current_usage(account, script) if may_run else usage_facts(None)

    async def follow_facts(self, account: Account, script: StoredScript, show: Callable[[LiveFacts], None]) -> None:
        from .usage import follow_usage

        await follow_usage(account, script, show)

    def summary_lines(self, result: Result) -> list[str]:
        from .view import script_lines

        return script_lines(result, current_display())

    def result(
        self,
        profile: Profile,
        bootstrap: SeedSources,
        job_index: JobIndex,
        job_log: JobLog,
        *,
        pin: bool,
        checkpoints: bool,
        as_json: bool,
    ) -> int:
        if pin:
            raise LocalError("does not apply to a script job", field="pin", fix="add its folder with `ipfs add -r`")
        find_account = partial(account_for, profile, bootstrap, job_log)
        files = job_index.results(job_log)
        running = job_index.running(job_log)
        return script_result(find_account, job_log, files, running=running, checkpoints=checkpoints, as_json=as_json)

    def checkpoint(
        self,
        profile: Profile,
        bootstrap: SeedSources,
        job_index: JobIndex,
        job_log: JobLog,
        output: Path,
        *,
        as_json: bool,
    ) -> int:
        return save_script_files(profile, bootstrap, job_index.script(job_log), output, as_json=as_json)

    def rerunner(self, job_index: JobIndex, job_log: JobLog) -> Rerunner:
        return partial(rerun_script, job_index.script(job_log), read_recipe(job_log))


def _command_cell(command: ScriptCommand) -> str:
    text = f"{command.assignments} {command.line}".lstrip()
    if len(text) > COMMAND_LISTED_CHARS:
        text = f"{text[:COMMAND_LISTED_CHARS]}..."
    commit_hash, dash, suffix = command.commit.partition("-")
    return f"{text}  # {commit_hash[:COMMIT_LISTED_CHARS]}{dash}{suffix}" if command.commit else text


def _command_lines(command: ScriptCommand) -> list[str]:
    rows = {"command": command.line, "variables": command.assignments, "commit": command.commit}
    return [plain(f"{label:13} {text}") for label, text in rows.items() if text]
