// Command runtests is the program behind make test and the other stages. It runs each test of a
// stage once, and goes on after a failure. It prints progress, and ends with a summary that fits on
// one screen. Run it in the repository's top folder.
//
//	go run ./internal/testing/runtests [flags] MODULE-FOLDER...
//
// No test can fall out of the plan: where stage.go or plan.go names some tests of a folder, another
// job runs all the rest.
//
// A plain go test ./... can't do this: it covers one module, has one setting of -race, and
// starts the longest packages last.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path"
	"regexp"
	"runtime"
	"slices"
	"time"
)

type options struct {
	modules     []string
	stage       stage
	match       regexp.Regexp
	omit        regexp.Regexp
	tests       string
	race        raceMode
	isAfterCore bool
	jobs        int
	timeout     time.Duration
	eventFile   string
	target      string

	noDetector error // why race is off although the flag asks for the detector, or nil
}

func main() {
	opts := options{stage: allStages, race: raceAsPlanned}
	flag.Var(&opts.stage, "stage", "core, slow, modes, modules, releases or all; a single stage needs -race off")
	flag.TextVar(&opts.match, "match", regexp.MustCompile(""), "test only the folders that match this `regexp`")
	flag.TextVar(&opts.omit, "omit", regexp.MustCompile("^$"), "leave out the folders that match this `regexp`")
	flag.StringVar(&opts.tests, "run", "", "run only the tests that match this `regexp`, as go test does")
	flag.Var(&opts.race, "race", "planned, only (leave out the other tests), rest (only those, with the detector) or off (run all tests without the detector)")
	flag.BoolVar(&opts.isAfterCore, "after-core", false, "leave out what the stage core has run, unless it gets the race detector")
	// Tests often wait for a server, so there are more jobs than cores. The limit saves Postgres's connections.
	flag.IntVar(&opts.jobs, "jobs", min(runtime.GOMAXPROCS(0)+2, 8), "how many packages are tested at a time")
	flag.DurationVar(&opts.timeout, "timeout", 90*time.Minute, "when a package counts as hanging, or 0 for never")
	flag.StringVar(&opts.eventFile, "events", "", "write the events of go test -json to this `file`")
	flag.StringVar(&opts.target, "target", "test-all", "the make target with which the summary repeats a failure")
	flag.Parse()
	opts.modules = flag.Args()
	if err := run(context.Background(), os.Stdout, opts); err != nil {
		fmt.Fprintln(os.Stderr, "runtests:", err)
		os.Exit(1)
	}
}

var errTestsFailed = errors.New("tests failed")

func run(ctx context.Context, out io.Writer, opts options) error {
	if opts.race != raceOff {
		if opts.stage != allStages {
			return errors.New("a single stage needs -race off")
		}
		opts.noDetector = checkRaceDetector(ctx)
	}
	if opts.noDetector != nil {
		if opts.race != raceAsPlanned {
			return opts.noDetector
		}
		opts.race = raceOff
	}
	report := newReport(out, opts)
	jobs, err := findJobs(ctx, opts)
	if err != nil {
		return err
	}
	(&schedule{opts: opts, report: report, builds: planBuilds(jobs), waiting: jobs}).run(ctx)
	report.print(report.summary.text(report.elapsed()))

	if opts.eventFile != "" {
		err = os.WriteFile(opts.eventFile, report.events, 0o600)
	}
	if len(report.summary.failed) > 0 {
		return errors.Join(errTestsFailed, err)
	}
	return err
}

// findJobs returns the jobs that the options ask for, and an error if there are none.
func findJobs(ctx context.Context, opts options) ([]job, error) {
	var folders []string
	for _, module := range opts.modules {
		if folder := path.Clean(module); opts.stage.hasModule(folder) {
			folders = append(folders, folder)
		}
	}
	packages, err := listPackages(ctx, folders)
	if err != nil {
		return nil, err
	}
	packages = slices.DeleteFunc(packages, func(p testPackage) bool {
		return !opts.match.MatchString(p.folder) || opts.omit.MatchString(p.folder)
	})
	jobs := planJobs(packages, opts.stage, opts.race)
	if opts.isAfterCore {
		jobs = withoutCore(jobs)
	}
	if len(jobs) == 0 {
		return nil, errors.New("no package to test")
	}
	for i := range jobs {
		jobs[i].filter.run = cmp.Or(opts.tests, jobs[i].filter.run)
	}
	return jobs, nil
}
