"""The sizes of tasks that a job accepts."""

import pytest

from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.evidence.replies import check_job_size
from cyxnode.protocol.inference import InferTask


def test_a_job_whose_order_no_worker_could_receive_is_refused():
    check_job_size(InferTask(prompts=("a" * 510 * 1024,)))
    with pytest.raises(LocalError, match="several jobs"):
        check_job_size(InferTask(prompts=("a" * 512 * 1024,)))
