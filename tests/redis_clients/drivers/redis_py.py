"""redis-py, and its fork valkey-py."""

import sys

from lines import serve

if sys.argv[1] == "valkey-py":
    from valkey import Sentinel, Valkey as Redis
    from valkey.cluster import ClusterNode, ValkeyCluster as RedisCluster
else:
    from redis import Redis, Sentinel
    from redis.cluster import ClusterNode, RedisCluster


class Driver:
    def connect(self, to):
        nodes = [(to["host"], port) for port in to["ports"]]
        options = dict(protocol=to["protocol"], username=to["user"], password=to["password"], socket_timeout=30)
        if to["ca"]:
            options |= dict(ssl=True, ssl_ca_certs=to["ca"], ssl_check_hostname=True)
        if to["mode"] == "cluster":
            self.client = RedisCluster(startup_nodes=[ClusterNode(*node) for node in nodes], **options)
        elif to["mode"] == "sentinel":
            # redis-py 5 and valkey-py cannot read the RESP3 replies of any sentinel.
            self.sentinel = Sentinel(nodes, sentinel_kwargs=options if sys.argv[1] == "redis-py" else options | {"protocol": 2})
            self.client = self.sentinel.master_for("raftkv", db=to["db"], **options)
        else:
            self.client = Redis(*nodes[0], db=to["db"], **options)

    def close(self):
        self.client.close()

    def create(self, key, value, seconds):
        return bool(self.client.set(key, value, nx=True, ex=seconds))

    def get(self, key):
        return self.client.get(key)

    def mget(self, keys):
        return self.client.mget(keys)

    def ttl(self, key):
        return self.client.ttl(key)

    def delete(self, keys):
        return self.client.delete(*keys)

    def incr(self, key):
        return self.client.incr(key)

    def pipeline(self, key, times, transaction=False):
        pipeline = self.client.pipeline(transaction=transaction)
        for _ in range(times):
            pipeline.incr(key).get(key)
        return pipeline.execute()

    def transaction(self, key, times):
        return self.pipeline(key, times, transaction=True)

    def scan(self, pattern):
        return list(self.client.scan_iter(pattern, count=2))

    def role(self):
        return self.client.role()[0]


serve(Driver())
