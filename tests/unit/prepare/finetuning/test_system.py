"""`--system` trains as a system column does, and stays the adapter's default."""

import pytest

from cyxnode.extensions.serving.buyer.chat.adapter_folder import base_of, read_adapter
from cyxnode.prepare.finetuning.settings import TEMPLATE_KEY
from cyxnode.prepare.spec import FinetuneSpec
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.inference import InferTask, Turn
from support.models.tiny_model import TEMPLATE, save_tiny_model
from support.serving.scripted_hosts import save_adapter

pytest.importorskip("peft")
pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:.torch.jit.script_method")]
SYSTEM = "Say \"yes\" or 'no', {{ not }} {% this %}\r\n\\n é 退款 🙂\t"
ROWS = [{"prompt": f"Is {number} odd?", "completion": ("no", "yes")[number % 2]} for number in range(4)]
PAIRS = [{"prompt": row["prompt"], "chosen": row["completion"], "rejected": "maybe"} for row in ROWS]


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    return save_tiny_model(tmp_path_factory.mktemp("tiny"))


def prepared(model, rows, **settings):
    from cyxnode.prepare.finetuning.lora import lora_data

    return lora_data(model, rows, FinetuneSpec(**settings), {})


@pytest.mark.parametrize("rows", [ROWS, PAIRS])
def test_the_tokens_are_those_of_a_column_and_a_rows_own_message_wins(model, rows):
    rows = [rows[0] | {"system": "Own."}, *rows[1:]]
    with pytest.warns(match=r"1 of 4 .* a system message of their own"):
        by_setting = prepared(model, rows, system=SYSTEM).job.data
    by_column = prepared(model, [{"system": SYSTEM} | row for row in rows]).job.data
    assert by_setting.train.stream.tokens.tolist() == by_column.train.stream.tokens.tolist()
    assert by_setting.trained_keys == prepared(model, rows).job.data.trained_keys
    assert by_setting.classes == ("no", "yes")


@pytest.mark.parametrize(
    ("rows", "settings"),
    [
        ([{"text": "Once upon a time"}], {}),
        ([{"input_ids": [1, 2, 3], "labels": [1, 2, 3]}], {}),
        (ROWS, {"chat_template": TEMPLATE.replace("in messages", "in messages if message.role != 'system'")}),
        (ROWS, {"chat_template": "{{ raise_exception('no') if messages[0].role == 'system' }}" + TEMPLATE}),
        (ROWS, {"system": "\udcff"}),
    ],
)
def test_a_message_that_the_model_would_not_read_is_refused(model, rows, settings):
    with pytest.raises(LocalError) as error:
        prepared(model, rows, **{"system": "Be brief."} | settings)
    assert error.value.field == "system"


def test_a_chat_gets_the_last_message_unless_it_has_its_own(model, tmp_path):
    earlier = prepared(model, ROWS, system="Earlier.").file_entries[TEMPLATE_KEY]
    template = prepared(model, ROWS, system=SYSTEM, chat_template=earlier).file_entries[TEMPLATE_KEY]
    folder = save_adapter(tmp_path / "adapter")
    (folder / "chat_template.jinja").write_text(template, encoding="utf-8")
    adapter = read_adapter(folder, "mine")
    assert adapter.source.adapter.chat_template == TEMPLATE
    task = InferTask(prompts=("Hello",))
    assert adapter.as_trained(task).system == base_of(adapter).as_trained(task).system == SYSTEM
    for fields in {"system": "Own."}, {"turns": (Turn("system", "Own."),)}, {"plain": True}:
        task = InferTask(prompts=("Hello",), **fields)
        assert adapter.as_trained(task) == task
