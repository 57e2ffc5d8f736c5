# Makes the beaneater calls with which a Backburner worker starts and runs a job, if it is given no queues.
# Debian does not package Backburner itself.
require 'beaneater'

NAMESPACE = 'backburner.worker.queue'
PRIMARY = "#{NAMESPACE}.backburner-jobs"

worker = Beaneater.new(ENV.fetch('ADDR'))
listed = worker.tubes.all.map(&:name)
worker.tubes.watch!(PRIMARY, *listed.select { |name| name.start_with?(NAMESPACE) })
puts 'ok start'

id = Beaneater.new(ENV.fetch('PUT_ADDR')).tubes[PRIMARY].put('{"class":"Mail","args":[]}', ttr: 120)[:id]
job = worker.tubes.reserve
raise "unexpected job #{job}" unless job.id == id && job.ttr == 120

job.delete
puts 'ok job'
