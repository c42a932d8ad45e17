"""A client of etcd's JSON gateway, which raftkv serves too."""

import base64
import http.client
import json

import certificates


class Refused(OSError):
    """The server has responded with an error."""


def encode(text):
    return base64.b64encode(text.encode()).decode()


class Gateway:
    """One connection, for one thread. Failures are `OSError`s, and the next call reconnects."""

    def __init__(self, host, port=2379, certificate="client", login=None):
        context = certificates.context(certificate)
        self.connection = http.client.HTTPSConnection(host, port, timeout=5, context=context)
        self.login, self.headers = login, {}
        self.description = f"{login[0] if login else certificate} at {host}:{port}"

    def __str__(self):
        return self.description

    def put(self, key, value="v"):
        return self.call("kv/put", {"key": encode(key), "value": encode(value)})

    def revisions(self, prefix):
        """Returns the revision of the last change of each key with the prefix."""
        end = prefix[:-1] + chr(ord(prefix[-1]) + 1)
        pairs = self.call("kv/range", {"key": encode(prefix), "range_end": encode(end)}).get(
            "kvs", []
        )
        return {base64.b64decode(it["key"]).decode(): int(it["mod_revision"]) for it in pairs}

    def call(self, method, body):
        if self.login and not self.headers:
            response = self.post("auth/authenticate", dict(zip(["name", "password"], self.login)))
            self.headers = {"Authorization": response["token"]}
        return self.post(method, body)

    def post(self, method, body):
        try:
            self.connection.request(
                "POST", f"/v3/{method}", json.dumps(body).encode(), self.headers
            )
            response = self.connection.getresponse()
            text = response.read().decode()
        except (OSError, http.client.HTTPException) as error:
            self.connection.close()
            raise OSError(f"{method}: {error!r}") from error
        # A stream reports its errors with the status 200.
        if response.status != 200 or "error" in (first := json.loads(text.splitlines()[0])):
            if "auth token" in text or "revision of auth store" in text:
                self.headers = {}
            raise Refused(f"{method}: {response.status} {text}")
        return first.get("result", first)
