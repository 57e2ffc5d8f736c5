// Prints how go-beanstalk reports refusals. See tests/clients/README.md.
package main

import (
	"fmt"
	"log"
	"os"
	"strconv"
	"time"

	"github.com/beanstalkd/go-beanstalk"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func report(command string, err error) {
	if err == nil {
		fmt.Println(command, "returns no error")
	} else {
		fmt.Println(command, "fails:", err)
	}
}

func main() {
	job, err := strconv.ParseUint(os.Getenv("FOREIGN_JOB"), 10, 64)
	check(err)
	conn, err := beanstalk.Dial("tcp", os.Getenv("ADDR"))
	check(err)

	if os.Getenv("LIST_ONLY") != "" {
		tubes, err := conn.ListTubes()
		check(err)
		for _, tube := range tubes {
			stats, err := beanstalk.NewTube(conn, tube).Stats()
			check(err)
			fmt.Println("ok", tube, stats["current-jobs-ready"])
		}
		return
	}

	_, err = beanstalk.NewTube(conn, "foreign").Put([]byte("refused"), 0, 0, time.Minute)
	report("put", err)
	_, _, err = beanstalk.NewTubeSet(conn, "foreign").Reserve(time.Hour)
	report("reserve", err)
	report("delete", conn.Delete(job))
	_, err = conn.StatsJob(job)
	report("stats-job", err)

	_, err = beanstalk.NewTube(conn, "own").Put([]byte("allowed"), 0, 0, time.Minute)
	check(err)
	fmt.Println("ok allowed command")
}
