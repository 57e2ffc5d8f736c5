module clients

go 1.27.0

require github.com/beanstalkd/go-beanstalk v0.2.0
