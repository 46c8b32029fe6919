"""The administrator's client for one API server."""

import base64
import http.client
import json
import re
import ssl
from pathlib import Path
from typing import Any

from support import CheckError, write


class Administrator:
    """The credentials of the cluster's administrator, once kubeadm has made them."""

    def __init__(self) -> None:
        self.tls: ssl.SSLContext | None = None

    def load(self, kubernetes: Path) -> None:
        encoded = re.findall(r"client-(?:certificate|key)-data: (\S+)", (kubernetes / "super-admin.conf").read_text())
        write(kubernetes / "administrator.pem", b"".join(map(base64.b64decode, encoded)).decode())
        tls = ssl.create_default_context(cafile=kubernetes / "pki/ca.crt")
        tls.load_cert_chain(kubernetes / "administrator.pem")
        self.tls = tls


class Api:
    def __init__(self, ip: str, administrator: Administrator) -> None:
        self.ip = ip
        self.administrator = administrator

    def call(self, method: str, path: str, body: object = None) -> dict[str, Any]:
        """Returns the reply. Any failure is an error."""
        if not self.administrator.tls:
            raise CheckError("there is no administrator yet")
        client = http.client.HTTPSConnection(self.ip, 6443, context=self.administrator.tls, timeout=15)
        try:
            kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
            client.request(method, path, None if body is None else json.dumps(body), {"Content-Type": kind})
            response = client.getresponse()
            text = response.read().decode()
        finally:
            client.close()
        if response.status >= 300:
            raise CheckError(f"{method} {path} at {self.ip}: {response.status} {text[:200]}")
        reply: dict[str, Any] = json.loads(text)
        return reply
