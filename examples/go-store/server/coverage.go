package main

import (
	"os"
	"runtime/coverage"
	"time"
)

// saveCoverage writes the counters of a build with -cover every second, because a killed process cannot write them.
func saveCoverage() {
	for coverage.WriteCountersDir(os.Getenv("GOCOVERDIR")) == nil {
		time.Sleep(time.Second)
	}
}
