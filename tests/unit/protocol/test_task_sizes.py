"""The sizes of tasks that a job and a node of release 0.4.0 accept."""

import pytest

from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.evidence.replies import check_job_size
from cyxnode.protocol.inference import InferTask
from cyxnode.protocol.plain_chat import plain_task


def test_a_job_whose_order_no_worker_could_receive_is_refused():
    check_job_size(InferTask(prompts=("a" * 510 * 1024,)))
    with pytest.raises(LocalError, match="several jobs"):
        check_job_size(InferTask(prompts=("a" * 512 * 1024,)))


def test_release_0_4_limits_each_dialogue_of_a_job_but_all_texts_to_embed():
    task = InferTask(prompts=("a" * 60_000,) * 4)
    assert plain_task(task) == task
    with pytest.raises(LocalError, match="too long"):
        plain_task(InferTask(prompts=task.prompts, dimensions=8))
