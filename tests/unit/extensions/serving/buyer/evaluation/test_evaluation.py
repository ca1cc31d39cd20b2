"""Reading, scoring and buying an evaluation, on simulated nodes in virtual time."""

import json
import shutil
from itertools import cycle

import pytest
import trio

from cyxnode.client.record.config_copy import write_config
from cyxnode.client.record.describing import spec_settings
from cyxnode.client.record.entries import RunSettings
from cyxnode.client.record.lineage import link_start
from cyxnode.client.record.scores import scores_of
from cyxnode.client.record.store import RunRecord
from cyxnode.client.requester.session import JobSession
from cyxnode.extensions.serving.buyer.chat.adapter_folder import read_adapter
from cyxnode.extensions.serving.buyer.evaluation.buying import buy_evaluation
from cyxnode.extensions.serving.buyer.evaluation.evaluate import evaluator_for
from cyxnode.extensions.serving.buyer.evaluation.scoring import compared_value, metric_for, score_of
from cyxnode.extensions.serving.buyer.evaluation.trained import trained_prompts
from cyxnode.extensions.serving.conversations.buyer import Conversation
from cyxnode.prepare.spec import FinetuneSpec
from cyxnode.protocol.errors import LocalError, PromptError, TransientError
from cyxnode.protocol.messages.hosting import HostStatus
from cyxnode.scheduler.buyer.terms import JobTerms
from support.market.talkers_world import talkers
from support.processes.commands import assert_one_line, in_process
from support.serving.scripted_hosts import lora_tensors, run_threads_inline, save_adapter, scripted_hosts

ROWS = [{"prompt": f"{'abcd'[number % 4]} {number}", "completion": "abcd"[number % 4]} for number in range(16)]


async def evaluated(tuned, base, rows=ROWS, trained=None):
    """Ask two functions, as models whose every character is a token."""
    evaluator = evaluator_for(rows)
    evaluator.leave_out(trained)
    for queue, model in (evaluator.tuned, tuned), (evaluator.base, base):

        async def ask(task, model=model):
            text = model(task.prompts[0])
            return text[: task.num_predict], len(text) > task.num_predict

        await queue.drain(ask)
    return evaluator.result()


def right(prompt):
    return f" {prompt[0].upper()}.\n"


def test_the_interval_is_wilsons():
    score = score_of(81, 263)  # Newcombe (1998), table II
    assert (round(score.low, 4), round(score.high, 4)) == (0.2553, 0.3662)


def test_the_final_number_is_found_in_prose():
    texts = {"3 + 4, so $1,200.00.": 1200, "10-3": 3, "it is -$5": -5, "1,2,3": 3, "about .5": 0.5, "none": None}
    assert {text: compared_value(text, "number") for text in texts} == texts
    assert metric_for(["2 * 9 = 18\n#### 18", "7", "The answer is 3."]) == "number"
    assert metric_for(["Windows 11", "7"]) == "exact"


async def test_the_verdict_compares_with_guessing_and_with_the_base():
    good = await evaluated(right, str)
    assert (good.is_good, good.tuned.accuracy, good.base.accuracy, good.guessing.accuracy) == (True, 1, 0, 0.25)
    assert "no better than guessing" in (await evaluated(lambda _: "a", str)).verdict
    assert "not clearly better than its base" in (await evaluated(right, right)).verdict
    essays = [row | {"completion": f"Here is all about {row['prompt']}"} for row in ROWS]
    assert (await evaluated(str, str, essays)).is_good is None


async def test_a_prompt_that_exceeds_the_context_counts_as_wrong():
    def tuned(prompt):
        if prompt == "a 0":
            raise PromptError("is too long", is_too_long=True)
        return right(prompt)

    result = await evaluated(tuned, str)
    assert (result.tuned.correct, result.tuned.total) == (15, 16) and "context" in result.notes[0]


def thinking(prompt):
    return f"<think>{'Hmm. ' * 200}</think>{prompt[0]}"


@pytest.mark.parametrize(
    "answer", [{"content": thinking("?")[:-1]}, {"content": "", "reasoning_content": "Hmm. " * 200}]
)
async def test_the_limit_leaves_room_for_the_reasoning(answer):
    rows = [
        row | {"completion": [answer | {"role": "assistant", "content": answer["content"] + row["completion"]}]}
        for row in ROWS
    ]
    result = await evaluated(thinking, str, rows)
    assert (result.tuned.accuracy, result.is_good, result.notes) == (1, True, [])


async def test_there_is_no_verdict_if_most_responses_are_cut_off():
    for models, name in ((thinking, str), "adapter's"), ((right, thinking), "base model's"):
        result = await evaluated(*models)
        assert result.is_good is None and f"17 tokens cut off most of the {name}" in str(result).splitlines()[0]
    assert (await evaluated(right, lambda prompt: 9 * prompt)).is_good


async def test_the_training_file_of_a_folder_is_recognized_by_its_digest(tmp_path):
    data = tmp_path / "train.jsonl"
    rows = [{"prompt": f"{'abcd'[number % 4]} {number}", "completion": "abcd"[number % 4]} for number in range(120)]
    data.write_text("\n".join(map(json.dumps, rows)))

    def trained(name, **settings):
        spec = FinetuneSpec(model="me/small", data=str(data), **settings)
        (tmp_path / name).mkdir()
        write_config(spec_settings(spec, spec.resolved()), "1", tmp_path / name)
        return trained_prompts(None, tmp_path / name)

    whole = trained("whole")
    result = await evaluated(right, str, data, whole)
    assert (result.tuned.correct, result.is_good) == (120, None)
    assert str(result).startswith("The adapter was trained on these prompts")
    result = await evaluated(right, str, data, trained("tenth", hold_out=True))
    assert (result.tuned.total, result.is_good) == (12, True) and "108 of 120" in str(result.notes)
    result = await evaluated(right, str, ROWS, whole)
    assert result.is_good and result.notes == ["it is not known whether the adapter was trained on these prompts"]


def test_a_table_is_read_with_roles_and_checked_before_the_network_is_joined(tmp_path):
    path = tmp_path / "a.csv"
    path.write_text("Ticket,Team\nLost card,cards\nlost  CARD,cards\nHello,\nMy loan,loans\n")
    columns = "Ticket=prompt,Team=answer"
    evaluator = evaluator_for(path, columns=columns, skip_invalid=True)
    assert sorted(task.prompts[0] for _, task in evaluator.tuned.pending) == ["Lost card", "My loan"]
    command = ("eval", "mine", str(path), "--columns", columns)
    assert "line 4" in in_process(tmp_path, *command).stderr
    for field, value in ("metric", "number"), ("limit", "0"):
        assert_one_line(in_process(tmp_path, *command, "--skip-invalid", f"--{field}", value), field, 2)


@pytest.mark.slow
async def test_both_models_answer_despite_a_failure_and_a_budget_holds(autojump_clock, tmp_path, monkeypatch, nursery):
    run_threads_inline(monkeypatch)
    failures = [TransientError("the worker is gone")]
    ask = Conversation.ask

    async def fail_once(conversation, task):
        if failures:
            raise failures.pop()
        return await ask(conversation, task)

    monkeypatch.setattr(Conversation, "ask", fail_once)
    clock_starts = []
    monkeypatch.setattr(
        "cyxnode.extensions.serving.buyer.chat.connecting.log_line",
        lambda seconds, *_: clock_starts.append(trio.current_time() - seconds),
    )
    async with talkers(nodes=1) as world:
        (host,) = scripted_hosts(world)
        host.steps = cycle(
            [HostStatus(state="loading"), HostStatus(state="ready", offer=host.node.compute.offers()[0])]
        )
        session = JobSession(world.service, nursery, tmp_path / "buyer")
        adapter = read_adapter(save_adapter(tmp_path / "adapter"), "mine")
        started_at = trio.current_time()
        result = await buy_evaluation(session, adapter, evaluator_for(ROWS, max_tokens=2), JobTerms())
        assert min(clock_starts) == pytest.approx(started_at) == max(clock_starts)
        assert len(result.rows) == 16 and all(row.base and row.tuned for row in result.rows)
        assert host.starts[0].model.adapter is not None and host.starts[-1].model.adapter is None
        evaluator = evaluator_for(ROWS, max_tokens=2)
        budget = result.cost_micro_cyx * 3 // 4
        with pytest.raises(LocalError, match="budget"):
            await buy_evaluation(session, adapter, evaluator, JobTerms(budget=budget))
        assert 0 < evaluator.cost_micro_cyx <= budget


@pytest.mark.slow
async def test_a_continued_run_is_compared_with_its_start_and_keeps_the_score(
    tmp_path, nursery, autojump_clock, monkeypatch
):
    run_threads_inline(monkeypatch)
    start, result = (save_adapter(tmp_path / f"adapter{value}", lora_tensors(value)) for value in (1, 2))
    record = RunRecord.create(tmp_path / "buyer")
    settings = RunSettings(kind="finetune", spec={"adapter": str(start)})
    record.set_settings(settings)
    link_start(record, settings)
    start_weights = read_adapter(start, "start").source.adapter.weights
    shutil.rmtree(start)
    (result / "origin.json").write_text(json.dumps({"run": record.id}))
    async with talkers(nodes=1) as world:
        (host,) = scripted_hosts(world)
        session = JobSession(world.service, nursery, tmp_path / "buyer")
        evaluator = evaluator_for(ROWS, max_tokens=2)
        evaluation = await buy_evaluation(session, read_adapter(result, str(result)), evaluator, JobTerms())
    assert host.starts[-1].model.adapter.weights == start_weights != host.starts[0].model.adapter.weights
    assert evaluation.baseline == "starting adapter" and "\nstart  " in str(evaluation)
    assert [(score.rows, score.baseline) for score in scores_of(record)] == [(16, "starting adapter")]
