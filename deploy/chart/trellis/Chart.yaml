apiVersion: v2
name: trellis
description: A replicated, highly available beanstalkd
type: application
# Both must equal the version in Cargo.toml; `tests/run check-deploy` verifies this.
version: 0.10.0
appVersion: 0.10.0
kubeVersion: ">=1.28.0-0"
keywords: [beanstalkd, queue, jobs, raft]
