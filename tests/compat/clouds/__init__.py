"""The test suites of SQS, SNS, Pub/Sub and Azure Storage Queue."""
