"""Talks to a home router through upnpclient, on the versions of Python for which miniupnpc has no wheels."""

from __future__ import annotations

import socket
from contextlib import suppress
from ipaddress import IPv4Address
from urllib.parse import urlsplit

import structlog
from upnpclient import Device, soap, ssdp

from .limits import reach as limits

_CONNECTION_SERVICES = (":WANIPConnection:", ":WANPPPConnection:")
_NO_SUCH_MAPPING = 714  # an error code of the Internet Gateway Device protocol
_log = structlog.get_logger()


class UpnpClientGateway:
    """A router's connection to the internet. The methods are named like those of `miniupnpc.UPnP`."""

    def __init__(self, client: soap.SOAP, own_address: str) -> None:
        self._client = client
        self.lanaddr = own_address

    def is_connected(self) -> bool:
        return bool(self._client.call("GetStatusInfo")["NewConnectionStatus"] == "Connected")

    def externalipaddress(self) -> str:
        return self._client.call("GetExternalIPAddress")["NewExternalIPAddress"] or ""

    def getspecificportmapping(self, external_port: int, protocol: str) -> tuple[str, int, str] | None:
        """Return the host, port and description of a mapping, or None if the port is free."""
        try:
            entry = self._client.call("GetSpecificPortMappingEntry", _mapping_key(external_port, protocol))
        except soap.SOAPError as error:
            if error.args[0] == _NO_SUCH_MAPPING:
                return None
            raise
        return entry["NewInternalClient"], int(entry["NewInternalPort"]), entry["NewPortMappingDescription"]

    def addportmapping(
        self, external_port: int, protocol: str, host: str, port: int, description: str, remote_host: str, lease_s: int
    ) -> None:
        arguments = _mapping_key(external_port, protocol, remote_host) | {
            "NewInternalPort": port,
            "NewInternalClient": host,
            "NewEnabled": 1,
            "NewPortMappingDescription": description,
            "NewLeaseDuration": lease_s,
        }
        self._client.call("AddPortMapping", arguments)

    def deleteportmapping(self, external_port: int, protocol: str) -> None:
        self._client.call("DeletePortMapping", _mapping_key(external_port, protocol))


def find_gateway() -> UpnpClientGateway | None:
    """Search the local networks for a router. A connection that is online is preferred."""
    offline_gateway = None
    for address, url in _local_devices()[: limits.UPNP_DEVICES_MAX]:
        try:
            for service in Device(url).services:
                if any(name in service.service_type for name in _CONNECTION_SERVICES):
                    client = soap.SOAP(service["AddPortMapping"].url, service.service_type)
                    gateway = UpnpClientGateway(client, _own_address_towards(address))
                    if gateway.is_connected():
                        return gateway
                    offline_gateway = gateway
        except Exception as error:  # TVs and printers answer too, and the library fails on them in many ways
            _log.debug("upnp_device_skipped", url=url, cause=str(error))
    return offline_gateway


def _local_devices() -> list[tuple[IPv4Address, str]]:
    """Return the address and the description's URL of each device. The lowest address is usually the router's."""
    devices = set()
    for answer in ssdp.scan(timeout=ssdp.SSDP_MX):
        with suppress(ValueError):  # the URL is malformed, or has a host name
            address = IPv4Address(urlsplit(answer.location).hostname)
            if address.is_private and not address.is_loopback and not address.is_link_local:
                devices.add((address, answer.location))
    return sorted(devices)


def _own_address_towards(router: IPv4Address) -> str:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        probe.connect((str(router), 1))  # this chooses a route and sends nothing
        return str(probe.getsockname()[0])


def _mapping_key(external_port: int, protocol: str, remote_host: str = "") -> dict[str, object]:
    return {"NewRemoteHost": remote_host, "NewExternalPort": external_port, "NewProtocol": protocol}
