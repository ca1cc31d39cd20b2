"""Reading, scoring and buying an evaluation, on simulated nodes in virtual time."""

import json
import shutil
from itertools import cycle
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from cyxnode.client.record.config_copy import write_config
from cyxnode.client.record.describing import spec_settings
from cyxnode.client.record.entries import RunSettings
from cyxnode.client.record.lineage import link_start
from cyxnode.client.record.scores import scores_of
from cyxnode.client.record.store import RunRecord
from cyxnode.client.requester.job_index import JobIndex
from cyxnode.client.requester.session import JobSession
from cyxnode.extensions.serving.buyer.chat.adapter_folder import read_adapter
from cyxnode.extensions.serving.buyer.evaluation import comparing
from cyxnode.extensions.serving.buyer.evaluation.buying import Response, Responses
from cyxnode.extensions.serving.buyer.evaluation.comparing import plan_evaluation, run_evaluation
from cyxnode.extensions.serving.buyer.evaluation.evaluate import eval_settings
from cyxnode.extensions.serving.buyer.evaluation.evaluator import Evaluator, Subject
from cyxnode.extensions.serving.buyer.evaluation.results import comparison_of
from cyxnode.extensions.serving.buyer.evaluation.scoring import compared_value, metric_for, score_of
from cyxnode.extensions.serving.buyer.evaluation.trained import trained_prompts
from cyxnode.extensions.serving.conversations.buyer import Conversation
from cyxnode.prepare.datasets.eval_cases import KEY_BYTES, TRAINED_DOCUMENT, EvalCase, TrainedPrompts
from cyxnode.prepare.finetuning.eval_data import read_cases
from cyxnode.prepare.spec import FinetuneSpec
from cyxnode.protocol.errors import LocalError, TransientError
from cyxnode.protocol.messages.hosting import HostStatus
from cyxnode.scheduler.buyer.terms import JobTerms
from support.market.talkers_world import talkers
from support.processes.commands import assert_one_line, in_process
from support.serving.scripted_hosts import lora_tensors, run_threads_inline, save_adapter, scripted_hosts

ROWS = [{"prompt": f"{'abcd'[number % 4]} {number}", "completion": "abcd"[number % 4]} for number in range(16)]


def evaluator_for(data, *trainings, **fields):
    settings = eval_settings(**fields)
    return Evaluator(read_cases(data, settings.data_spec(), settings.limit, *trainings), settings, "test")


def responses_of(model, tasks):
    """Ask a function, as a model whose every character is a token. It gets the prompt without the classes."""
    responses = []
    for task in tasks:
        text = model(task.prompts[0].rpartition("\n\n")[2])
        is_cut_off = len(text or "") > task.num_predict
        responses.append(Response((text or "")[: task.num_predict], is_cut_off, text is None))
    return responses


def evaluated(tuned, base, rows=ROWS, *trainings, subject=None, **fields):
    evaluator = evaluator_for(rows, *trainings, **fields)
    subject = subject or Subject("mine")
    return evaluator.result(subject, *map(responses_of, (tuned, base), evaluator.tasks(subject)))


def rows_with(answers):
    return [{"prompt": f"question {number}", "completion": answer} for number, answer in enumerate(answers)]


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


def test_the_verdict_compares_with_guessing_and_with_the_base():
    good = evaluated(right, str)
    assert (good.is_good, good.tuned.accuracy, good.base.accuracy, good.guessing.accuracy) == (True, 1, 0, 0.25)
    assert "no better than guessing" in evaluated(lambda _: "a", str).verdict
    assert "not clearly better than its base" in evaluated(right, right).verdict
    essays = [row | {"completion": f"Here is all about {row['prompt']}"} for row in ROWS]
    assert evaluated(str, str, essays).is_good is None


def test_a_prompt_that_exceeds_the_context_counts_as_wrong():
    def tuned(prompt):
        return None if prompt == "a 0" else right(prompt)

    result = evaluated(tuned, str)
    assert (result.tuned.correct, result.tuned.total) == (15, 16) and "context" in result.notes[0]
    assert evaluated(right, lambda _: None).is_good is None


def thinking(prompt):
    return f"<think>{'Hmm. ' * 200}</think>{prompt[0]}"


@pytest.mark.parametrize(
    "answer", [{"content": thinking("?")[:-1]}, {"content": "", "reasoning_content": "Hmm. " * 200}]
)
def test_the_limit_leaves_room_for_the_reasoning(answer):
    rows = [
        row | {"completion": [answer | {"role": "assistant", "content": answer["content"] + row["completion"]}]}
        for row in ROWS
    ]
    result = evaluated(thinking, str, rows)
    assert (result.tuned.accuracy, result.is_good, result.notes) == (1, True, [])


def test_there_is_no_verdict_if_most_responses_are_cut_off():
    for models, name in ((thinking, str), "adapter's"), ((right, thinking), "base model's"):
        result = evaluated(*models, max_tokens=17)
        assert result.is_good is None and f"17 tokens cut off most of the {name}" in str(result).splitlines()[0]
    assert evaluated(right, lambda prompt: thinking(prompt)[:-1] + json.dumps(prompt[0])).base.accuracy == 1


def test_a_base_that_was_not_told_the_task_is_no_measure():
    rows = [{"prompt": f"Echo {number}", "completion": f"No. {number}"} for number in range(16)]
    models = (lambda prompt: prompt.replace("Echo", "No."), lambda prompt: 9 * prompt)
    result = evaluated(*models, rows)
    assert result.is_good is None and "unfair" in result.verdict and "--system" in result.verdict
    assert evaluated(*models, rows, system="Write the number.").is_good
    assert evaluated(str, models[1], rows).is_good is False


def test_the_training_file_of_a_folder_is_recognized_by_its_digest(tmp_path):
    data = tmp_path / "train.jsonl"
    rows = [{"prompt": f"{'abcd'[number % 4]} {number}", "completion": "abcd"[number % 4]} for number in range(120)]
    data.write_text("\n".join(map(json.dumps, rows)))

    def trained(name, **settings):
        spec = FinetuneSpec(model="me/small", data=str(data), **settings)
        (tmp_path / name).mkdir()
        write_config(spec_settings(spec, spec.resolved()), "1", tmp_path / name)
        return trained_prompts(None, tmp_path / name)

    whole = trained("whole")
    result = evaluated(right, str, data, whole)
    assert (result.tuned.correct, result.is_good) == (120, None)
    assert str(result).startswith("The adapter was trained on these prompts")
    result = evaluated(right, str, data, trained("tenth", hold_out=True))
    assert (result.tuned.total, result.is_good) == (12, True) and "108 of 120" in str(result.notes)
    result = evaluated(right, str, ROWS, whole)
    assert result.is_good and result.notes == ["it is not known whether the adapter was trained on these prompts"]


def test_a_table_is_read_with_roles_and_checked_before_the_network_is_joined(tmp_path):
    path = tmp_path / "a.csv"
    path.write_text("Ticket,Team\nLost card,cards\nlost  CARD,cards\nHello,\nMy loan,loans\n")
    columns = "Ticket=prompt,Team=answer"
    evaluator = evaluator_for(path, columns=columns, skip_invalid=True)
    assert sorted(case.messages[0][1] for case in evaluator.draw.cases) == ["Lost card", "My loan"]
    command = ("eval", str(save_adapter(tmp_path / "mine")), str(path), "--columns", columns)
    assert "line 4" in in_process(tmp_path, *command).stderr
    for field, value in ("metric", "number"), ("limit", "0"):
        assert_one_line(in_process(tmp_path, *command, "--skip-invalid", f"--{field}", value), field, 2)
    assert "no run of yours" in in_process(tmp_path, "eval", "other", str(path)).stderr


@pytest.mark.parametrize(
    ("answers", "classes"),
    [
        (["card", "card_fee", "Card.", "CARD_FEE"], ["card", "card_fee"]),
        (2 * ["退款", 'a "b"', "é\\"], ['a "b"', "é\\", "退款"]),
        (2 * ["10", "2", "1"], ["1", "2", "10"]),
        (2 * [f"{number:03} x" for number in range(200)], [f"{number:03} x" for number in range(200)]),
        (2 * [f"{number:03} x" for number in range(201)], []),
        (["a", "a", "b"], []),
        (["a", "A", "a", "a"], []),
        (2 * ["a", "b\nc"], []),
        (2 * ["a", 81 * "b"], []),
    ],
)
def test_only_the_base_is_told_the_classes_of_the_whole_file(answers, classes):
    evaluator = evaluator_for(rows_with(answers), limit=1)
    (tuned,), (base,) = evaluator.tasks(Subject("mine"))
    assert not tuned.form and tuned.prompts[0].startswith("question")
    assert json.loads(base.form or "{}").get("enum", []) == classes
    assert all(json.dumps(name, ensure_ascii=False) in base.prompts[0] for name in classes)
    assert base.prompts[0].endswith(tuned.prompts[0]) and (base == tuned) == (not classes)
    assert evaluator.tasks(Subject("mine", baseline="starting adapter")) == ([tuned], [tuned])


def test_the_base_is_scored_on_its_choice_among_the_classes_of_the_training_too():
    trained = TrainedPrompts(b"", classes=("Loan", "Refund"))
    result = evaluated(str, lambda _: '"Refund"', rows_with(["refund", "card"]), trained)
    assert result.classes == ["card", "Loan", "Refund"] and "told the 3 classes" in str(result)
    assert result.base.correct == 1 and {row.base for row in result.rows} == {"Refund"}


def test_a_system_message_is_the_rows_own_or_else_the_given_one_or_else_the_runs():
    def systems(subject, **fields):
        rows = [ROWS[0] | {"system": "own"}, ROWS[1]]
        tasks = evaluator_for(rows, **fields).tasks(subject)
        return [sorted(turn.text for task in each for turn in task.turns) for each in tasks]

    assert systems(Subject("mine")) == 2 * [["own"]]
    assert systems(Subject("mine", "run")) == 2 * [["own", "run"]]
    assert systems(Subject("mine", "run"), system="given") == 2 * [["given", "own"]]
    assert systems(Subject("mine", "run", "starting adapter")) == [["own", "run"], ["own"]]


@pytest.mark.parametrize(
    ("in_training", "run_system", "in_file", "given"),
    [("", "run", "", None), ("", "run", "", "new"), ("", "", "", "new"), ("s", "", "", "s"), ("", "s", "s", None)],
)
def test_a_trained_prompt_is_left_out_wherever_its_system_message_is_given(in_training, run_system, in_file, given):
    learnt = EvalCase("", (("user", "question 0"),), "another answer").with_system(in_training)
    trained = TrainedPrompts(learnt.key.to_bytes(KEY_BYTES), system=run_system)
    rows = [row | {"system": in_file} for row in rows_with("ab")]
    assert [case.expected for case in evaluator_for(rows, trained, system=given).draw.cases] == ["b"]


def test_the_columns_of_the_runs_apply_to_a_file_that_has_them():
    def answers(rows, *columns, **fields):
        trainings = [TrainedPrompts(b"", columns=tuple(each.split())) for each in columns]
        return [case.expected for case in evaluator_for(iter(rows), *trainings, **fields).draw.cases]

    table = [{"Text": "Lost card", "category": "cards", "team": "blue"}]
    by_category, by_team = "text=prompt category=answer", "text=prompt team=answer"
    assert answers(table, by_category, "", by_category.title().replace("=P", "=p").replace("=A", "=a")) == ["cards"]
    assert answers(table, by_category, by_team, columns="text=prompt,team=answer") == ["blue"]
    assert answers(ROWS[:1], by_category, by_team) == ["a"]
    with pytest.raises(LocalError, match="category=answer and Text=prompt,team=answer"):
        answers(table, by_category, by_team)
    with pytest.raises(LocalError, match="beside text") as error:
        answers([{"text": "Lost card", "category": "cards"}], "text=text")
    assert "text=text" not in error.value.fix


async def test_several_runs_get_the_same_rows_and_share_their_base(tmp_path, monkeypatch):
    async def buy(session, requests, terms, **_):
        asked.extend(requests)
        answers = [responses_of(models.get(Path(model.name).name, str), tasks) for model, tasks in requests]
        return Responses(answers, 7, [])

    async def resolve(*arguments):
        return arguments[-2] if len(arguments) > 1 else None

    asked = []
    models = {"weak": lambda _: "a", "good": right, "brief": right}
    for value, (name, row) in enumerate(zip(models, ROWS, strict=False), 1):
        folder = save_adapter(tmp_path / name, lora_tensors(value))
        record = RunRecord.create(tmp_path / "buyer")
        record.set_settings(RunSettings(kind="finetune", spec={"system": "Be brief."} if name == "brief" else {}))
        key = EvalCase("", (("user", row["prompt"]),), "").key
        record.set_documents({TRAINED_DOCUMENT: key.to_bytes(KEY_BYTES)})
        (folder / "origin.json").write_text(json.dumps({"run": record.id}))
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(comparing, "buy_responses", buy)
    monkeypatch.setattr(comparing, "resolve_model", resolve)
    names = [f"./{name}" for name in (*models, "good")]
    plan = plan_evaluation(JobIndex(tmp_path / "buyer", None), names, ROWS, eval_settings())
    session = SimpleNamespace(service=SimpleNamespace(resolve=resolve))
    comparison = comparison_of(await run_evaluation(session, plan, JobTerms()))
    assert [model.name for model, _ in asked] == ["./weak", "./weak:base", "./good", "./brief", "./brief:base"]
    assert [(run.name, run.tuned.correct) for run in comparison.runs] == [
        ("./good", 13),
        ("./brief", 13),
        ("./weak", 3),
    ]
    assert [scores_of(run.record)[0].accuracy for run in plan.runs] == [3 / 13, 1, 1]
    lines = [" ".join(line.split()) for line in str(comparison).splitlines()]
    assert lines[1] == "./good 100.0% 77.2% to 100.0% 13 of 13 better than its base model"
    assert lines[4].startswith("base model of ./good, ./weak 0.0%") and lines[5].startswith("base model of ./brief")
    assert "./good is not clearly better than ./brief" in comparison.verdict
    assert lines[-1].startswith("note: 3 of 16 distinct prompts are left out")


@pytest.mark.slow
async def test_both_models_answer_despite_a_failure_and_a_budget_holds(autojump_clock, tmp_path, monkeypatch, nursery):
    run_threads_inline(monkeypatch)
    failures = [TransientError("the worker is gone")]
    ask = Conversation.ask_batch

    async def fail_once(conversation, *arguments):
        if failures:
            raise failures.pop()
        return await ask(conversation, *arguments)

    monkeypatch.setattr(Conversation, "ask_batch", fail_once)
    clock_starts = []
    monkeypatch.setattr(
        "cyxnode.extensions.serving.buyer.chat.loading.log_line",
        lambda seconds, *_: clock_starts.append(trio.current_time() - seconds),
    )
    async with talkers(nodes=1) as world:
        (host,) = scripted_hosts(world)
        host.steps = cycle(
            [HostStatus(state="loading"), HostStatus(state="ready", offer=host.node.compute.offers()[0])]
        )
        session = JobSession(world.service, nursery, tmp_path / "buyer")
        names = [str(save_adapter(tmp_path / "adapter"))]
        plan = plan_evaluation(session.job_index, names, rows_with("abcdefghijklmnop"), eval_settings(max_tokens=2))
        (result,) = await run_evaluation(session, plan, JobTerms())
        assert min(clock_starts) == pytest.approx(max(clock_starts))
        assert len(result.rows) == 16 and all(row.base and row.tuned for row in result.rows)
        assert host.starts[0].model.adapter is not None and any(start.model.adapter is None for start in host.starts)
        shutil.rmtree(tmp_path / "buyer/responses")
        budget = result.cost_micro_cyx * 3 // 4
        with pytest.raises(LocalError, match="budget"):
            await run_evaluation(session, plan, JobTerms(budget=budget))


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
        plan = plan_evaluation(session.job_index, [str(result)], ROWS, eval_settings(max_tokens=2))
        (evaluation,) = await run_evaluation(session, plan, JobTerms())
    assert host.starts[-1].model.adapter.weights == start_weights != host.starts[0].model.adapter.weights
    assert evaluation.baseline == "starting adapter" and "\nstart  " in str(evaluation)
    assert [(score.rows, score.baseline) for score in scores_of(record)] == [(16, "starting adapter")]
