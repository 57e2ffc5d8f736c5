terraform {
  required_providers {
    aws = {
      source = "hashicorp/aws"
    }
  }
}

variable "endpoint" {
  type = string
}

variable "prefix" {
  type = string
}

variable "changed" {
  type    = bool
  default = false
}

# The keys come from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
provider "aws" {
  region                  = "us-east-1"
  skip_metadata_api_check = true

  endpoints {
    sqs = var.endpoint
    sts = var.endpoint
  }
}

data "aws_caller_identity" "current" {}

resource "aws_sqs_queue" "dead" {
  name                      = "${var.prefix}-dead"
  message_retention_seconds = 1209600
  tags                      = { account = data.aws_caller_identity.current.account_id }
}

resource "aws_sqs_queue" "orders" {
  name                       = "${var.prefix}-orders"
  visibility_timeout_seconds = var.changed ? 120 : 45
  delay_seconds              = var.changed ? 0 : 5
  receive_wait_time_seconds  = 10
  sqs_managed_sse_enabled    = true
  tags                       = var.changed ? { team = "billing", tier = "1" } : { team = "shop", stage = "test" }

  redrive_policy = jsonencode({
    deadLetterTargetArn = aws_sqs_queue.dead.arn
    maxReceiveCount     = var.changed ? 7 : 4
  })
}

resource "aws_sqs_queue" "events" {
  name                        = "${var.prefix}-events.fifo"
  fifo_queue                  = true
  kms_master_key_id           = "alias/events"
  content_based_deduplication = !var.changed
  deduplication_scope         = "messageGroup"
  fifo_throughput_limit       = "perMessageGroupId"
}

resource "aws_sqs_queue_redrive_allow_policy" "dead" {
  queue_url = aws_sqs_queue.dead.id

  redrive_allow_policy = jsonencode({
    redrivePermission = "byQueue"
    sourceQueueArns   = [aws_sqs_queue.orders.arn]
  })
}
