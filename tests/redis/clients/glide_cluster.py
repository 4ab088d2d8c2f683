"""Valkey GLIDE in Redis Cluster mode: python glide_cluster.py PORT...

The ports are gateways of one cluster. GLIDE compares their topologies, and a scan stalls if they differ.
"""

import sys

from glide_sync import ClusterScanCursor, GlideClusterClient, GlideClusterClientConfiguration, NodeAddress

KEYS = {f"glide:{number}".encode() for number in range(500)}


def scan(client: GlideClusterClient) -> set[bytes]:
    cursor, found = ClusterScanCursor(), set()
    while not cursor.is_finished():
        cursor, keys = client.scan(cursor, match="glide:*", count=100)
        found.update(keys)
    return found


for port in sys.argv[1:]:
    seeds = [NodeAddress("127.0.0.1", int(port))]
    client = GlideClusterClient.create(GlideClusterClientConfiguration(seeds, request_timeout=60000))
    for key in KEYS:
        client.set(key, port)
    assert client.mget(list(KEYS)[:20]) == [port.encode()] * 20
    for _ in range(10):
        assert scan(client) == KEYS
    client.close()
print("GLIDE in cluster mode: all checks")
