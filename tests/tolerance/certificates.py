"""The files of peer TLS, and handshakes that show which of them a node has loaded."""

import socket
import ssl
from pathlib import Path

from system import network_of, run

PEER_PORT = 11301
AUTHORITIES = ("old", "new")
NEW_CERTIFICATE = "openssl req -x509 -days 90 -nodes -newkey ec -pkeyopt ec_paramgen_curve:prime256v1"


def create_authorities() -> None:
    for name in AUTHORITIES:
        run(f"{NEW_CERTIFICATE} -subj /CN={name} -keyout {name}.key -out {name}.crt")


class Identity:
    """The TLS directory of one node. At first, it trusts both CAs and has a valid certificate from the old one."""

    def __init__(self, name: str, address: str) -> None:
        self.name = name
        self.address = address
        self.authority = "old"
        self.has_address = True
        self.directory = Path(f"{name}-tls")
        self.directory.mkdir()
        self.trust(*AUTHORITIES)
        self.renew()

    def trust(self, *authorities: str) -> None:
        (self.directory / "ca.crt").write_text("".join(Path(f"{name}.crt").read_text() for name in authorities))

    def renew(self) -> None:
        subject = f"IP:{self.address}" if self.has_address else f"DNS:{self.name}.invalid"
        run(
            f"{NEW_CERTIFICATE} -subj /CN={self.name} -CA {self.authority}.crt -CAkey {self.authority}.key -keyout tls.key -out tls.crt"
            f" -addext subjectAltName={subject} -addext basicConstraints=CA:FALSE -addext extendedKeyUsage=clientAuth,serverAuth"
        )
        for file in ("tls.key", "tls.crt"):
            Path(file).replace(self.directory / file)

    def _connect_as(self, client: Identity) -> ssl.SSLSocket:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.set_alpn_protocols(["h2"])
        context.load_cert_chain(client.directory / "tls.crt", client.directory / "tls.key")
        for name in AUTHORITIES:
            context.load_verify_locations(f"{name}.crt")
        with network_of(self.name):
            return context.wrap_socket(socket.create_connection((self.address, PEER_PORT), timeout=2))

    def is_loaded(self) -> bool:
        with self._connect_as(self) as connection:
            return connection.getpeercert(binary_form=True) == ssl.PEM_cert_to_DER_cert((self.directory / "tls.crt").read_text())

    def refuses(self, client: Identity) -> bool:
        try:
            with self._connect_as(client) as connection:
                # In TLS 1.3, the refusal arrives after the client has finished its handshake.
                connection.recv(1)
        except ssl.SSLError as error:
            return "UNKNOWN_CA" in str(error)
        return False
