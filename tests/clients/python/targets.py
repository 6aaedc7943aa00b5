"""Reads a key twice through each gRPC target among the arguments, with gRPC's C core."""

import sys

import grpc

RANGE_OF_KEY = b"\x0a\x03key"

for target in sys.argv[1:]:
    with grpc.insecure_channel(target) as channel:
        # The second request takes its headers from HPACK's table.
        for _ in range(2):
            channel.unary_unary("/etcdserverpb.KV/Range")(RANGE_OF_KEY, timeout=60)
