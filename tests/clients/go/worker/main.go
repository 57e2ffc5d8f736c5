// A go-beanstalk worker that exits at the first error, so it never finishes a job on another connection.
package main

import (
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/beanstalkd/go-beanstalk"
)

func main() {
	duration, err := time.ParseDuration(os.Getenv("JOB_SECONDS") + "s")
	check(err)
	conn, err := beanstalk.DialTimeout("tcp", os.Getenv("ADDR"), 5*time.Second)
	check(err)
	tubes := beanstalk.NewTubeSet(conn, os.Getenv("TUBE"))
	for {
		id, body, err := tubes.Reserve(5 * time.Second)
		if errors.Is(err, beanstalk.ErrTimeout) {
			continue
		}
		check(err)
		fmt.Printf("run %s\n", body)
		time.Sleep(duration)
		check(conn.Delete(id))
	}
}

func check(err error) {
	if errors.Is(err, beanstalk.ErrInternal) || errors.Is(err, beanstalk.ErrNotFound) {
		fmt.Printf("error %s\n", err)
	}
	if err != nil {
		log.Fatal(err)
	}
}
