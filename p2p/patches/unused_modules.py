"""Lets py-libp2p be imported without the compiled packages that cyxnode's installer leaves out.

Each of them serves one module that the library always imports and a node never uses: nodes speak Noise and not secio,
accept only Ed25519 keys, and forward ports themselves. Where the package is installed, nothing changes.

The library's bootstrap discovery is unused too, and importing it fails on a machine without a name server.

This module can go when the library imports these four modules only where they are used.
"""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.util import find_spec
from types import ModuleType
from typing import Any, NoReturn

_BOOTSTRAP_MODULE = "libp2p.discovery.bootstrap.bootstrap"


class _LazyBootstrapDiscovery:
    """Loads the library's class only if another user of libp2p in this process creates an instance."""

    def __new__(cls, *args: Any, **kwargs: Any) -> Any:
        if sys.modules[_BOOTSTRAP_MODULE].BootstrapDiscovery is cls:
            del sys.modules[_BOOTSTRAP_MODULE]
        return import_module(_BOOTSTRAP_MODULE).BootstrapDiscovery(*args, **kwargs)


class _UnsupportedKey:
    """Refuses a secp256k1 key in the way in which the library refuses every kind of key that it does not know."""

    @classmethod
    def from_bytes(cls, data: bytes) -> NoReturn:
        from libp2p.crypto.exceptions import MissingDeserializerError

        raise MissingDeserializerError("secp256k1 keys need the package coincurve, which is not installed")


def _missing_upnp_manager() -> NoReturn:
    raise ModuleNotFoundError("py-libp2p's UPnP needs the package miniupnpc, which is not installed", name="miniupnpc")


def replace_unusable_modules() -> None:
    """This must run before libp2p is imported."""
    _replace("libp2p.security.secio.transport", "fastecdsa")
    _replace(
        "libp2p.crypto.secp256k1", "coincurve", Secp256k1PublicKey=_UnsupportedKey, Secp256k1PrivateKey=_UnsupportedKey
    )
    _replace("libp2p.discovery.upnp.upnp", "miniupnpc", UpnpManager=_missing_upnp_manager)
    bootstrap_module = ModuleType(_BOOTSTRAP_MODULE)
    vars(bootstrap_module)["BootstrapDiscovery"] = _LazyBootstrapDiscovery
    sys.modules.setdefault(_BOOTSTRAP_MODULE, bootstrap_module)


def _replace(module_name: str, required_package: str, **attributes: object) -> None:
    if module_name not in sys.modules and find_spec(required_package) is None:
        module = ModuleType(module_name, f"This module is unavailable, because it needs {required_package}.")
        vars(module).update(attributes)
        sys.modules[module_name] = module
