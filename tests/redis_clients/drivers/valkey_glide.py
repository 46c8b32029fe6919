"""valkey-glide. Its Java, Go and Node.js clients use the same core."""

from pathlib import Path

import glide_sync as glide

from lines import serve


class Driver:
    def connect(self, to):
        self.clustered = to["mode"] == "cluster"
        options = dict(
            addresses=[glide.NodeAddress(to["host"], port) for port in to["ports"]],
            protocol=glide.ProtocolVersion[f"RESP{to['protocol']}"],
            credentials=to["password"] and glide.ServerCredentials(to["password"], to["user"]),
            use_tls=bool(to["ca"]),
            request_timeout=30_000,
        )
        tls = to["ca"] and glide.TlsAdvancedConfiguration(root_pem_cacerts=Path(to["ca"]).read_bytes())
        if self.clustered:
            advanced = glide.AdvancedGlideClusterClientConfiguration(connection_timeout=30_000, tls_config=tls)
            self.client = glide.GlideClusterClient.create(glide.GlideClusterClientConfiguration(advanced_config=advanced, **options))
        else:
            advanced = glide.AdvancedGlideClientConfiguration(connection_timeout=30_000, tls_config=tls)
            self.client = glide.GlideClient.create(glide.GlideClientConfiguration(advanced_config=advanced, database_id=to["db"], **options))

    def close(self):
        self.client.close()

    def create(self, key, value, seconds):
        expiry = glide.ExpirySet(glide.ExpiryType.SEC, seconds)
        return bool(self.client.set(key, value, conditional_set=glide.ConditionalChange.ONLY_IF_DOES_NOT_EXIST, expiry=expiry))

    def get(self, key):
        return self.client.get(key)

    def mget(self, keys):
        return self.client.mget(keys)

    def ttl(self, key):
        return self.client.ttl(key)

    def delete(self, keys):
        return self.client.delete(keys)

    def incr(self, key):
        return self.client.incr(key)

    def pipeline(self, key, times, transaction=False):
        batch = (glide.ClusterBatch if self.clustered else glide.Batch)(is_atomic=transaction)
        for _ in range(times):
            batch.incr(key).get(key)
        return self.client.exec(batch, raise_on_error=True)

    def transaction(self, key, times):
        return self.pipeline(key, times, transaction=True)

    def scan(self, pattern):
        cursor, keys = glide.ClusterScanCursor() if self.clustered else b"0", []
        while True:
            cursor, page = self.client.scan(cursor, match=pattern, count=2)
            keys += page
            if cursor.is_finished() if self.clustered else cursor == b"0":
                return keys


# Its log would go to standard output, between the answers.
glide.Logger.set_logger_config(glide.LogLevel.OFF)
serve(Driver())
