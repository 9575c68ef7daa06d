package main

import (
	"fmt"
	"io"
	"time"
)

// A report prints the progress of a run, and collects its summary. It is not safe for concurrent use.
type report struct {
	out     io.Writer
	started time.Time
	printed time.Time // the last line
	events  []byte
	summary summary
}

func newReport(out io.Writer, opts options) *report {
	now := time.Now()
	return &report{out: out, started: now, printed: now, summary: summary{opts: opts, skipped: map[string]int{}}}
}

func (r *report) elapsed() time.Duration { return time.Since(r.started).Round(time.Second) }

func (r *report) print(text string) {
	fmt.Fprintln(r.out, text)
	r.printed = time.Now()
}

// breakSilence prints the status unless something was printed within the quiet time.
func (r *report) breakSilence(quiet time.Duration, status string) {
	if time.Since(r.printed) >= quiet {
		r.print(fmt.Sprintf("[%v] %s", r.elapsed(), status))
	}
}

func (r *report) addResult(ended result) {
	switch {
	case ended.job.hasRace:
		r.print(ended.text + "\t(race)")
	case ended.job.hasTests || len(ended.failed) > 0:
		r.print(ended.text)
	}
	r.events = append(r.events, ended.events...)
	r.summary.add(ended)
}
