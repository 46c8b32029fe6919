#!/bin/bash
# Starts the program RAFTKV as a single node for one test. Usage: launch.sh PORT DIR
exec "$RAFTKV" serve --id 0 --data "$2" --listen-etcd "127.0.0.1:$1" --listen-peer "127.0.0.1:$(($1 + 1))" --listen-client 127.0.0.1:0 --listen-admin off 2>/dev/null
