"""The test suites of SQS, Pub/Sub and Azure Storage Queue."""
