"""Compares what a stored home gives today with the values that its release gave.

A later release may add keys to an output, and may rename one within its object. It may not change or lose a value.
"""

import json
from functools import reduce
from operator import getitem

STORED_NAMES_BELOW = {
    *("settings", "given", "value", "metadata", "nodes", "data_hashes", "checkpoints", "adapters", "curves", "charts"),
    *("metrics", "training_metrics", "validation_metrics", "final_metrics"),
}
"""Below these keys, a key is itself stored data, such as the name of a setting, a metric or a file."""
DISTINCTIVE_CHARACTERS_MIN = 6  # A shorter value, such as 4 or false, can be under another key by chance.


def accepted_changes(release):
    """Return the intended changes in a release's `accepted.json`, by the name of their check."""
    path = release / "accepted.json"
    return json.loads(path.read_text())["checks"] if path.exists() else {}


def expected_outputs(release):
    """Return what each check gave with the release, after the accepted changes.

    A change has its reason in `why`. `now` has new values by their path, and `first` a new entry at the head of a list
    of fixed length. `last` has entries that have moved up into such a list. `ignored` has the paths of values that are
    gone, or that differ at each run.
    """
    stages = json.loads((release / "checks.json").read_text())["stages"]
    expected = {check["what"]: check["gives"] for stage in stages for check in stage}
    for what, change in accepted_changes(release).items():
        if "first" in change:
            expected[what] = [change["first"], *expected[what][:-1]]
        if "last" in change:
            expected[what] = [*expected[what], *change["last"]]
        for path, value in change.get("now", {}).items():
            *parents, key = _parts(path)
            reduce(getitem, parents, expected[what])[key] = value
        for *parents, key in map(_parts, change.get("ignored", ())):
            del reduce(getitem, parents, expected[what])[key]
    return {what: _without_chats(output) for what, output in expected.items()}


def _without_chats(value):
    """Leave out a buyer's chats, which earlier releases listed among its jobs."""
    if isinstance(value, dict):
        return {key: _without_chats(entry) for key, entry in value.items()}
    if not isinstance(value, list):
        return value
    chats = [row for row in value if isinstance(row, dict) and row.get("kind") == "converse" and "job_id" in row]
    return [_without_chats(row) for row in value if row not in chats or row.get("role", "bought") != "bought"]


def _parts(path):
    return [int(part) if part.isdigit() else part for part in path.split(".")]


def lost_values(recorded, today, path="", *, exact=False):
    """Return one line for each recorded value that today's output lacks or has changed. `exact` allows no renaming."""
    if isinstance(recorded, dict) and isinstance(today, dict):
        return _lost_in_object(recorded, today, path, exact)
    if isinstance(recorded, list) and isinstance(today, list):
        if len(recorded) != len(today):
            return [f"{path} had {len(recorded)} entries and has {len(today)}"]
        pairs = enumerate(zip(recorded, today, strict=True))
        return [line for index, pair in pairs for line in lost_values(*pair, f"{path}[{index}]", exact=exact)]
    if (type(recorded), recorded) == (type(today), today):
        return []
    return [f"{path} was {recorded!r} and is {today!r}"]


def _lost_in_object(recorded, today, path, exact):
    lost = []
    new_keys = [key for key in today if key not in recorded]
    for key, value in recorded.items():
        holds_names = key in STORED_NAMES_BELOW
        if key in today:
            lost += lost_values(value, today[key], f"{path}.{key}", exact=exact or holds_names)
            continue
        if not exact and key.isidentifier():
            if value in (None, "", [], {}):
                continue
            same = [other for other in today if not lost_values(value, today[other], exact=holds_names)]
            if renamed := next((other for other in same if other in new_keys), None):
                new_keys.remove(renamed)  # One new key replaces only one old key.
                continue
            if same and len(json.dumps(value)) >= DISTINCTIVE_CHARACTERS_MIN:
                continue
        lost.append(f"{path}.{key} is gone and was {value!r}")
    return lost
