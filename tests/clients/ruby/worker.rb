# frozen_string_literal: true

# A worker that uses beaneater's own processing loop. The library reconnects and repeats a failed command.
require 'beaneater'

$stdout.sync = true
client = Beaneater.new(ENV.fetch('ADDR'))
client.jobs.register(ENV.fetch('TUBE')) do |job|
  $stdout.write("run #{job.body}\n")
  sleep Integer(ENV.fetch('JOB_SECONDS'))
end
client.jobs.process!
