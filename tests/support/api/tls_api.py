"""`sf-api` with a self-signed certificate, on SQLite and without Redis."""

import ssl
import subprocess
from pathlib import Path

import httpx

from tests.support.api.served import ANSWER_SECONDS_MAX, Served

CERTIFICATE = (
    "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN=api "
    "-addext subjectAltName=IP:127.0.0.1 -keyout key.pem -out cert.pem"
)


class ServedWithTls(Served):
    def __init__(self, folder: Path) -> None:
        subprocess.run(CERTIFICATE.split(), cwd=folder, check=True, capture_output=True)
        super().__init__(folder, f"sqlite:///{folder}/fleet.db", f"unix://{folder}/no-redis", workers=1)
        self.url = self.url.replace("http:", "https:")
        self.ca_file = folder / "cert.pem"
        with self.config.open("a") as config:
            config.write(f"API_TLS_CERT_FILE={self.ca_file}\nAPI_TLS_KEY_FILE={folder}/key.pem\n")

    def answers(self) -> bool:
        try:
            tls = ssl.create_default_context(cafile=self.ca_file)
            return httpx.get(f"{self.url}/readyz", verify=tls, timeout=ANSWER_SECONDS_MAX).is_success
        except httpx.HTTPError:
            return False
