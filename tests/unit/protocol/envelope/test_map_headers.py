"""msgspec chooses a map's header by the declared fields, and MessagePack has a shorter one for up to 15."""

import importlib
import pkgutil

import msgspec

import cyxnode.client.requester.packed
import cyxnode.protocol


def structs(base=msgspec.Struct):
    for kind in base.__subclasses__():
        yield kind
        yield from structs(kind)


def test_no_strictly_read_struct_has_16_fields_and_may_write_fewer():
    """One more optional field would then change the bytes of all that was signed or stored without it."""
    for module in pkgutil.walk_packages(cyxnode.protocol.__path__, "cyxnode.protocol."):
        importlib.import_module(module.name)
    homes = "cyxnode.protocol", cyxnode.client.requester.packed.__name__
    strict = [one for one in structs() if one.__module__.startswith(homes)]
    assert len(strict) > 50
    for kind in strict:
        config = kind.__struct_config__
        fields = msgspec.structs.fields(kind)
        optional = sum(not one.required if config.omit_defaults else one.default is msgspec.UNSET for one in fields)
        declared = len(fields) + (config.tag is not None)
        assert declared < 16 or declared - optional >= 16, kind
