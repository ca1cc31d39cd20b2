"""Poetry's own syntax for dependencies. The expected ranges are those in its manual."""

from pathlib import Path

import pytest
from packaging.requirements import Requirement

from cyxnode.extensions.scripts.sandbox.inside.poetry import poetry_requirements
from cyxnode.extensions.scripts.sandbox.inside.project import Project


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        ("^1.2.3", "a>=1.2.3,<2"),
        ("^0.2.3", "a>=0.2.3,<0.3"),
        ("^0.0.3", "a>=0.0.3,<0.0.4"),
        ("^0.0", "a>=0.0,<0.1"),
        ("~1.2.3", "a>=1.2.3,<1.3"),
        ("~1", "a>=1,<2"),
        ("1.2.*", "a==1.2.*"),
        ("*", "a"),
        (">= 1.2, < 1.5, !=1.3", "a>=1.2,<1.5,!=1.3"),
        ("^1.0 || ^2.0", "a>=2.0,<3"),
        ({"version": "1.0", "extras": ["b"], "python": "<3.12"}, "a[b]==1.0; python_version < '3.12'"),
        ({"version": "*", "optional": True}, "a; extra == 'more'"),
        ({"git": "https://example.org/a.git", "tag": "v1"}, "a @ git+https://example.org/a.git@v1"),
        ([{"path": "lib/a", "platform": "linux"}], "a @ file:///job/lib/a ; sys_platform == 'linux'"),
    ],
)
def test_a_dependency_becomes_a_standard_requirement(value, expected) -> None:
    tables = {"tool": {"poetry": {"dependencies": {"python": "^3.9", "a": value}, "extras": {"more": ["a"]}}}}
    assert list(map(Requirement, poetry_requirements(Project(Path("/job"), tables)))) == [Requirement(expected)]
