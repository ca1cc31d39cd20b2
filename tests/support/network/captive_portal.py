"""A TLS server on loopback with a foreign certificate, as a captive portal or an inspecting proxy has."""

import socket
import ssl
import threading
from contextlib import contextmanager, suppress
from datetime import datetime
from types import SimpleNamespace

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from support.harness.patience import HANG_S


def _context(folder, subject, issuer):
    key = Ed25519PrivateKey.generate()
    issuer_name, subject_name = (x509.Name.from_rfc4514_string(f"CN={name}") for name in (issuer, subject))
    validity = datetime(2000, 1, 1), datetime(2200, 1, 1)
    certificate = x509.CertificateBuilder(issuer_name, subject_name, key.public_key(), 1, *validity).sign(key, None)
    path = folder / "portal.pem"
    private_bytes = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    path.write_bytes(certificate.public_bytes(Encoding.PEM) + private_bytes)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.num_tickets = 0
    context.load_cert_chain(path)
    return context


@contextmanager
def captive_portal(folder, port=0, *, subject="portal", issuer="portal"):
    """Yield the server's address `at`, its number of completed `handshakes`, and what it has `received` after them."""
    context = _context(folder, subject, issuer)
    stop = threading.Event()

    def serve():
        while not stop.is_set():
            with suppress(OSError), listener.accept()[0] as connection:
                connection.settimeout(HANG_S)
                with context.wrap_socket(connection, server_side=True) as stream:
                    portal.handshakes += 1
                    portal.received += stream.recv(4096)

    with socket.create_server(("127.0.0.1", port)) as listener:
        listener.settimeout(0.1)
        portal = SimpleNamespace(at=listener.getsockname(), handshakes=0, received=b"")
        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield portal
        finally:
            stop.set()
            thread.join()
