"""A reader of a job's events pays only for the new ones."""

from collections import deque

from cyxnode.client.requester.followed import FollowedJob


class CountingDeque(deque):
    visited = 0

    def _counted(self, events):
        for event in events:
            self.visited += 1
            yield event

    def __iter__(self):
        return self._counted(super().__iter__())

    def __reversed__(self):
        return self._counted(super().__reversed__())


async def test_only_the_new_events_are_visited():
    events = CountingDeque(maxlen=100)
    job = FollowedJob(run=None, _events=events)
    for number in range(150):
        job.add_event(number)
    assert await job.events_after(148) == (150, [148, 149])
    assert events.visited == 2
    assert await job.events_after(0) == (150, list(range(50, 150)))
    job.end(None)
    assert await job.events_after(150) == await job.events_after(151) == (150, [])
