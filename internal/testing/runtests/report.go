package main

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"
)

// A report prints the progress of a run, and sums it up. It is not safe for concurrent use.
type report struct {
	out     io.Writer
	started time.Time
	stages  []string // with their times
	events  []byte
	passed  int
	failed  []string
	skipped map[string][]string // by reason
}

func newReport(out io.Writer) *report {
	return &report{out: out, started: time.Now(), skipped: map[string][]string{}}
}

func since(t time.Time) time.Duration { return time.Since(t).Round(time.Second) }

func (r *report) timeStage(name string, stage func()) {
	fmt.Fprintf(r.out, "[%v] %s\n", since(r.started), name)
	started := time.Now()
	stage()
	r.stages = append(r.stages, fmt.Sprint(name, " ", since(started)))
}

func (r *report) printProgress(running []job, waiting int) {
	var names []string
	for _, j := range running {
		names = append(names, j.String())
	}
	fmt.Fprintf(r.out, "[%v] running %s; %d more to start\n", since(r.started), strings.Join(names, ", "), waiting)
}

func (r *report) addResult(ended result) {
	switch {
	case ended.job.hasRace:
		fmt.Fprintf(r.out, "%s\t(race)\n", ended.text)
	case ended.job.hasTests || len(ended.failed) > 0:
		fmt.Fprintln(r.out, ended.text)
	}
	r.events = append(r.events, ended.events...)
	r.passed += ended.passed
	for _, test := range ended.failed {
		r.failed = append(r.failed, fmt.Sprint(ended.job, " ", test))
	}
	for test, reason := range ended.skipped {
		r.addSkipped(ended.job.folder+" "+test, reason)
	}
}

func (r *report) addSkipped(what, reason string) {
	r.skipped[reason] = append(r.skipped[reason], what)
}

func (r *report) printSummary() {
	skipped := 0
	for _, reason := range slices.Sorted(maps.Keys(r.skipped)) {
		r.printList("Skipped: "+reason, r.skipped[reason])
		skipped += len(r.skipped[reason])
	}
	if len(r.failed) > 0 {
		r.printList("Failed:", r.failed)
	}
	fmt.Fprintf(r.out, "\n%d passed, %d failed, %d skipped in %v (%s)\n",
		r.passed, len(r.failed), skipped, since(r.started), strings.Join(r.stages, ", "))
}

func (r *report) printList(title string, items []string) {
	fmt.Fprintf(r.out, "\n%s\n", title)
	for _, item := range slices.Sorted(slices.Values(items)) {
		fmt.Fprintf(r.out, "    %s\n", item)
	}
}
