"""The request loop of the Python drivers; libraries.py describes the protocol."""

import json
import sys


def serve(driver):
    for line in sys.stdin:
        operation, *arguments = json.loads(line)
        try:
            answer = {"result": getattr(driver, operation)(*arguments)}
        except Exception as error:
            answer = {"error": f"{type(error).__name__}: {error}"}
        print(json.dumps(answer, default=bytes.decode), flush=True)
