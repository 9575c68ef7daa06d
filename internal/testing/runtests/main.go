// Command runtests is the program behind make test. It runs each test of the given modules once,
// with the race detector or without, and goes on after a failure. At the end it prints the skipped
// tests, the failed tests and the time of each stage. Run it in the repository's top folder.
//
//	go run ./internal/testing/runtests [flags] MODULE-FOLDER...
//
// A plain go test ./... can't do this: it covers one module, has one setting of -race, and
// starts the longest packages last.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"regexp"
	"runtime"
	"slices"
	"time"
)

type options struct {
	modules   []string
	match     regexp.Regexp
	omit      regexp.Regexp
	race      raceMode
	jobs      int
	timeout   time.Duration
	eventFile string
}

func main() {
	opts := options{race: raceAsPlanned}
	flag.TextVar(&opts.match, "match", regexp.MustCompile(""), "test only the folders that match this `regexp`")
	flag.TextVar(&opts.omit, "omit", regexp.MustCompile("^$"), "leave out the folders that match this `regexp`")
	flag.Var(&opts.race, "race", "planned, only (leave out the other tests) or off (run all tests without the detector)")
	// Tests often wait for a server, so there are more jobs than cores. The limit saves Postgres's connections.
	flag.IntVar(&opts.jobs, "jobs", min(runtime.GOMAXPROCS(0)+2, 8), "how many packages are tested at a time")
	flag.DurationVar(&opts.timeout, "timeout", 90*time.Minute, "when a package counts as hanging, or 0 for never")
	flag.StringVar(&opts.eventFile, "events", "", "write the events of go test -json to this `file`")
	flag.Parse()
	opts.modules = flag.Args()
	if err := run(context.Background(), os.Stdout, opts); err != nil {
		fmt.Fprintln(os.Stderr, "runtests:", err)
		os.Exit(1)
	}
}

var errTestsFailed = errors.New("tests failed")

func run(ctx context.Context, out io.Writer, opts options) error {
	report := newReport(out)
	if opts.race != raceOff {
		err := checkRaceDetector(ctx)
		if err != nil && opts.race == raceOnly {
			return err
		}
		if err != nil {
			report.addSkipped("the race detector", err.Error())
			opts.race = raceOff
		}
	}
	packages, err := listPackages(ctx, opts.modules)
	if err != nil {
		return err
	}
	packages = slices.DeleteFunc(packages, func(p testPackage) bool {
		return !opts.match.MatchString(p.folder) || opts.omit.MatchString(p.folder)
	})
	jobs := planJobs(packages, opts.race)
	if len(jobs) == 0 {
		return errors.New("no package to test")
	}

	report.timeStage("compile", func() { compile(ctx, jobs, false) })
	if opts.race != raceOff {
		report.timeStage("compile with the race detector", func() { compile(ctx, jobs, true) })
	}
	report.timeStage("test", func() { runJobs(ctx, jobs, opts, report) })
	report.printSummary()

	if opts.eventFile != "" {
		err = os.WriteFile(opts.eventFile, report.events, 0o600)
	}
	if len(report.failed) > 0 {
		return errors.Join(errTestsFailed, err)
	}
	return err
}

// runJobs starts the jobs in their order, and returns when all have ended.
func runJobs(ctx context.Context, jobs []job, opts options, report *report) {
	results := make(chan result)
	progress := time.NewTicker(30 * time.Second)
	defer progress.Stop()
	var running []job
	for len(jobs)+len(running) > 0 {
		for len(jobs) > 0 && len(running) < max(opts.jobs, 1) {
			next := jobs[0]
			jobs = jobs[1:]
			running = append(running, next)
			go func() { results <- next.run(ctx, opts.timeout) }()
		}
		select {
		case ended := <-results:
			running = slices.DeleteFunc(running, func(j job) bool { return j == ended.job })
			report.addResult(ended)
		case <-progress.C:
			report.printProgress(running, len(jobs))
		}
	}
}
