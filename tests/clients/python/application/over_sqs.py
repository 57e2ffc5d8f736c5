"""A boto3 producer or worker with the default retries. Every exception that reaches the application is an error."""

import contextlib
import sys
from collections.abc import Iterator

import boto3
from botocore.exceptions import BotoCoreError, ClientError

from events import ADDRESS, LEASE_SECONDS, TUBE, paced_keys, report

SQS = boto3.client("sqs", endpoint_url=f"http://{ADDRESS}", region_name="us-east-1")
URL = SQS.get_queue_url(QueueName=TUBE)["QueueUrl"]


@contextlib.contextmanager
def reporting_errors() -> Iterator[None]:
    try:
        yield
    except (BotoCoreError, ClientError) as error:
        report("error", repr(error))


def work() -> None:
    while True:
        with reporting_errors():
            received = SQS.receive_message(QueueUrl=URL, MaxNumberOfMessages=10, WaitTimeSeconds=20, VisibilityTimeout=LEASE_SECONDS)
            entries: list[dict[str, str]] = []
            for message in received.get("Messages", []):
                report("run", message["Body"])
                entries.append({"Id": str(len(entries)), "ReceiptHandle": message["ReceiptHandle"]})
            if entries:
                for failure in SQS.delete_message_batch(QueueUrl=URL, Entries=entries).get("Failed", []):
                    report("error", repr(failure))


def produce() -> None:
    for key in paced_keys():
        with reporting_errors():
            SQS.send_message(QueueUrl=URL, MessageBody=key)
            report("put", key)


if __name__ == "__main__":
    {"worker": work, "producer": produce}[sys.argv[1]]()
