"""Calls at any depth cause no page faults within a function that reserves frames."""

import resource
from concurrent.futures import ThreadPoolExecutor

from cyxnode.common.frame_stack import reserves_frames

DEPTHS = range(400)  # These frames fill several of CPython's usual chunks.
CALLS = 200


def call_at_depth(depth):
    if depth:
        return call_at_depth(depth - 1)
    for _ in range(CALLS):
        (lambda: None)()


def page_faults():
    return resource.getrusage(resource.RUSAGE_THREAD).ru_minflt


def test_calls_at_the_end_of_a_chunk_cause_no_page_faults():
    @reserves_frames
    def count_faults():
        earlier_faults = page_faults()
        for depth in DEPTHS:
            call_at_depth(depth)
        return page_faults() - earlier_faults

    with ThreadPoolExecutor() as pool:  # A new thread has a stack of its own, without pytest's reserve.
        assert pool.submit(count_faults).result() < CALLS
