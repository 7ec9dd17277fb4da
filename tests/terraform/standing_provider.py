"""A provider that serves many commands of OpenTofu, which otherwise starts Python three or four times for each."""

import os
import sys
from concurrent.futures import ThreadPoolExecutor

import grpc
from tf.gen import tfplugin_pb2_grpc

from fleet.terraform.provider import FleetProvider, FleetServicer

if __name__ == "__main__":
    server = grpc.server(ThreadPoolExecutor(16))
    tfplugin_pb2_grpc.add_ProviderServicer_to_server(FleetServicer(FleetProvider(os.environ)), server)
    server.add_insecure_port(f"unix:{sys.argv[1]}")
    server.start()
    print("ready", flush=True)
    sys.stdin.read()  # it ends with the test
    server.stop(0).wait()
