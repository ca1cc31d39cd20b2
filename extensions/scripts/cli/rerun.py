"""What `job rerun` does for a script job."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import fields, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import trio
from msgspec import structs

from ....cli.job.script_flags import ScriptFlags
from ....cli.submit.startup import pausing_collector, show_phases
from ....cli.submit.train_options import TrainOptions
from ....common.screen import elapsed_s, log_line
from ....common.text import plain
from ....prepare.spec import UNSET
from ....protocol.errors import LocalError
from ....scheduler.buyer.terms import TERMS, JobTerms
from ..sandbox.inside import UPGRADE_RECORD
from .submit import SCRIPT_TERMS, ScriptOptions, submit_checked

if TYPE_CHECKING:
    from ....client.requester.script_results import StoredScript
    from ....protocol.units import JobId, NodeId
    from ..buyer.job import CheckedScript
    from ..buyer.recipe import Recipe

_TRAINING_FLAGS = {"pack": "pack", "show": "show", "picture": "diagram"}


def rerun_script(
    script: StoredScript,
    recipe: Recipe,
    flags: ScriptFlags,
    changes: Mapping[str, Any],
    options: TrainOptions,
    names: Collection[str],
) -> int:
    """Submit a script again. `changes` are the other flags that were given, and `names` those of the home's runs."""
    show_phases()
    with pausing_collector():
        from ....client.record.repeating import unused_name
        from ....client.requester.stored_limits import stored_limits
        from ..buyer.environment import with_environment
        from ..buyer.job import ScriptJob
        from ..buyer.rerun import ScriptChanges, check_rerun, continuing
        from ..buyer.script_command import shell_word

    others = [name for name in changes if name not in (*SCRIPT_TERMS, "output", "gpus")]
    for name in (*others, *(flag for name, flag in _TRAINING_FLAGS.items() if getattr(options, name))):
        raise LocalError("does not apply to a script job", field=name, fix="write the script's own options after `--`")
    if flags.continues and "node" in changes:
        raise LocalError("conflicts with --continue", field="node", fix="leave it out: the files are on one node")
    new_terms = {name: value for name, value in changes.items() if name in SCRIPT_TERMS}
    terms = _changed_terms(recipe.terms, new_terms)
    given_terms = {name: True for name in SCRIPT_TERMS if _changed_terms(terms, {name: UNSET}) != terms} | new_terms
    if flags.continues:  # Only the earlier job's node has its files.
        given_terms["node"] = True
    terms = terms.updated(stored_limits(options.profile.home, ScriptJob._COMMAND, given_terms))
    if terms.name and "run_name" not in changes:
        terms = replace(terms, name=unused_name(terms.name, names))
    settings: dict[str, Any] = {field.name: getattr(flags, field.name, None) for field in fields(ScriptChanges)}
    if changes.get("gpus") is UNSET:
        recipe = structs.replace(recipe, gpus=None)
    else:
        settings["gpus"] = changes.get("gpus")
    checked = check_rerun(recipe, ScriptChanges(**settings), terms, options.profile.home, continues=flags.continues)
    if flags.continues:
        checked = continuing(checked, script, recipe)
    command_line = " ".join(map(shell_word, checked.order.command))
    as_name = f" as {terms.name}" if terms.name else ""
    verb = "continuing" if flags.continues else "repeating"
    log_line(elapsed_s(), verb, plain(f"{script.job_log.name}{as_name}: {command_line}"))
    output = changes.get("output")
    script_options = ScriptOptions(
        options.profile,
        options.bootstrap,
        options.faucet,
        output=Path(output) if output else None,
        estimate=options.estimate,
        as_json=options.as_json,
        dry_run=options.dry_run,
        yes=flags.yes,
        detach=options.detach,
        terms={"wait": f"{terms.wait_s}s"} if terms.wait_s else {},
    )
    if flags.upgrade:
        checked = with_environment(checked, UPGRADE_RECORD)
    elif not (options.dry_run or options.estimate):
        checked = _with_earlier_environment(checked, script, recipe, script_options)
    return submit_checked(checked, script_options)


def _with_earlier_environment(
    checked: CheckedScript, script: StoredScript, recipe: Recipe, options: ScriptOptions
) -> CheckedScript:
    """Add the record of the earlier job's packages, or else the one that it was sent with."""
    from ..buyer.environment import ask_environment, check_record_author, downloaded_environment, with_environment

    record = downloaded_environment(script)
    has_new_secrets = not options.yes and not checked.secrets.keys() <= set(recipe.secret_names)

    async def consult(worker: NodeId, job: JobId) -> str:
        from ....client.requester.session import open_session

        async with open_session(options.account) as session:
            party = session.service.party
            text = await ask_environment(party, worker, job) if record is None else record
            if text and has_new_secrets:
                check_record_author(party, worker, checked)
            return text

    if script.contract is not None and (record is None or (record and has_new_secrets)):
        record = trio.run(consult, *script.contract)
    return with_environment(checked, record or recipe.environment)


def _changed_terms(terms: JobTerms, changes: Mapping[str, Any]) -> JobTerms:
    """Apply flags to terms. One that --unset names gets its default."""
    unset_terms = {TERMS[name] for name, value in changes.items() if value is UNSET}
    defaults: dict[str, Any] = {
        field.name: field.default for field in fields(JobTerms) if field.metadata.get("term") in unset_terms
    }
    return replace(terms, **defaults).updated({name: value for name, value in changes.items() if value is not UNSET})
