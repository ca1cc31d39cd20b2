"""The other names of job settings, under the path that release 0.3.0 had for them."""

from ...frontend.jobs.aliases import SYNONYMS

__all__ = ["SYNONYMS"]
