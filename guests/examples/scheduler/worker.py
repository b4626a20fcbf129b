"""A worker that completes one job, and then tries that again."""

import os

from zraft_client import Client, FunctionError

with Client(["http://127.0.0.1:7400"], token=os.environ["TOKEN"]) as client:
    jobs = client.json_backend("jobs")
    with jobs.session() as session:
        session.write({"register": {"worker": "py", "queues": ["mail"]}}, ephemeral=True)
        lease = session.write({"claim": {"worker": "py", "lease_ms": 60_000}}).reply

        complete = {"complete": {"job": lease["job"], "token": lease["token"]}}
        session.write(complete)
        print("done:", lease["payload"])
        try:
            jobs.write(complete)
        except FunctionError as refusal:
            print("refused:", refusal.error)
