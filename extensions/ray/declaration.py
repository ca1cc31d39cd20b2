"""Declares `--ray`, with which one node sells the machines of a Ray cluster."""

from ...common.extensions import Extension

EXTENSION = Extension(parts={"RemoteSlots": "cyxnode.extensions.ray.slots:RaySlots"})
