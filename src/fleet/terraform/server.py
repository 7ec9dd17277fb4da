"""The provider's process: a gRPC server that Terraform starts and stops as a plugin.

`tf.runner` is not used, because it drops the running calls at Ctrl-C. A create must then still answer with its uuid.

| event | effect |
|---|---|
| SIGINT, which Ctrl-C sends to Terraform and to its plugins | none; Terraform sends `StopProvider` |
| `StopProvider` | `interrupted` is set: the running calls end and answer (`interruption.py`) |
| `Shutdown`, or Terraform is killed | `interrupted` is set, and the process ends |
"""

import base64
import os
import signal
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from threading import Event
from typing import Any, Final

import grpc
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from tf.gen import grpc_controller_pb2, grpc_controller_pb2_grpc, tfplugin_pb2_grpc

CALLS_MAX: Final = 256  # well above Terraform's `-parallelism`, so that `StopProvider` finds a free thread
PARENT_POLL_SECONDS: Final = 0.5
LAST_ANSWER_SECONDS: Final = 1
CERTIFICATE_MARGIN: Final = timedelta(days=7)


class _Controller(grpc_controller_pb2_grpc.GRPCControllerServicer):
    def __init__(self) -> None:
        self.shut_down = Event()

    def Shutdown(self, request: Any, context: Any) -> grpc_controller_pb2.Empty:  # noqa: N802 - gRPC's name
        self.shut_down.set()
        return grpc_controller_pb2.Empty()


def serve(servicer: tfplugin_pb2_grpc.ProviderServicer, interrupted: Event) -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    parent = os.getppid()
    controller = _Controller()
    server = grpc.server(ThreadPoolExecutor(CALLS_MAX))
    tfplugin_pb2_grpc.add_ProviderServicer_to_server(servicer, server)
    grpc_controller_pb2_grpc.add_GRPCControllerServicer_to_server(controller, server)
    key = ec.generate_private_key(ec.SECP256R1())
    certificate = _self_signed(key)
    key_pem = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    credentials = grpc.ssl_server_credentials([(key_pem, certificate.public_bytes(Encoding.PEM))])

    with tempfile.TemporaryDirectory(prefix="fleet-") as folder:  # its mode keeps other users from the socket
        socket_path = f"{folder}/socket"
        server.add_secure_port(f"unix:{socket_path}", credentials)
        server.start()
        encoded = base64.b64encode(certificate.public_bytes(Encoding.DER)).decode().rstrip("=")
        sys.stdout.write(f"1|6|unix|{socket_path}|grpc|{encoded}\n")  # versions of the handshake and of the protocol
        sys.stdout.flush()
        while os.getppid() == parent and not controller.shut_down.is_set():
            controller.shut_down.wait(PARENT_POLL_SECONDS)
        interrupted.set()
        server.stop(LAST_ANSWER_SECONDS).wait()


def _self_signed(key: ec.EllipticCurvePrivateKey) -> x509.Certificate:
    """Terraform trusts the certificate of the handshake, and expects it to name `localhost`."""
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "localhost")])
    now = datetime.now(UTC)
    builder = x509.CertificateBuilder(
        issuer_name=name,
        subject_name=name,
        public_key=key.public_key(),
        serial_number=x509.random_serial_number(),
        not_valid_before=now - CERTIFICATE_MARGIN,
        not_valid_after=now + CERTIFICATE_MARGIN,
    )
    builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName("localhost")]), critical=False)
    return builder.sign(key, hashes.SHA256())
