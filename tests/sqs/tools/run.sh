#!/bin/sh
# Tests the SQS protocol with the AWS CLI, sqs-consumer, Spring Cloud AWS and Terraform.
#
#   sh tests/sqs/tools/run.sh BINARY [PYTEST ARGUMENTS]      for example: -k terraform
#
# The first run installs them, which needs micromamba, npm and Maven.
set -eu

[ $# -gt 0 ] || { echo "usage: sh tests/sqs/tools/run.sh BINARY [PYTEST ARGUMENTS]" >&2; exit 2; }
binary=$(realpath -e "$1")
shift
cd "$(dirname "$0")/../../.."

sh tests/sqs/tools/install.sh
# The files are named check_*.py so that the main suite, which runs without these tools, does not collect them.
exec sh tests/sqs/run.sh "$binary" -o testpaths=tools -o 'python_files=check_*.py' "$@"
