package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"
)

// quietTime is how long the output may stand still before a line says what is going on.
const quietTime = 10 * time.Second

// A schedule runs the builds one after another, and starts each job when its build has ended.
// Only the goroutine that calls run uses its fields.
type schedule struct {
	opts   options
	report *report

	builds   []build // those that have not ended; the first one is running
	compiled int     // the packages and downloads of all builds so far
	waiting  []job   // in the order in which they should start
	running  []job   // at most opts.jobs
}

// run returns when all jobs have ended.
func (s *schedule) run(ctx context.Context) {
	steps := make(chan struct{})
	built := make(chan bool)
	go func(builds []build, jobs []job) {
		for _, b := range builds {
			built <- b.run(ctx, jobs, func() { steps <- struct{}{} })
		}
	}(slices.Clone(s.builds), slices.Clone(s.waiting))

	results := make(chan result)
	clock := time.NewTicker(time.Second)
	defer clock.Stop()
	for len(s.builds)+len(s.waiting)+len(s.running) > 0 {
		select {
		case <-steps:
			s.compiled++
		case isClean := <-built:
			s.endBuild(isClean)
		case ended := <-results:
			s.running = slices.DeleteFunc(s.running, func(j job) bool { return j == ended.job })
			s.report.addResult(ended)
		case <-clock.C:
			s.report.breakSilence(quietTime, s.describe())
		}
		for next, ok := s.takeJob(); ok; next, ok = s.takeJob() {
			go func() { results <- next.run(ctx, s.opts.timeout) }()
		}
	}
}

func (s *schedule) endBuild(isClean bool) {
	ended := s.builds[0]
	s.builds = s.builds[1:]
	if isClean {
		// A job without tests could only show that its package doesn't compile.
		s.waiting = slices.DeleteFunc(s.waiting, func(j job) bool { return j.build() == ended && !j.hasTests })
	}
}

// takeJob moves the first job that can start from waiting to running.
func (s *schedule) takeJob() (job, bool) {
	first := slices.IndexFunc(s.waiting, func(j job) bool { return !slices.Contains(s.builds, j.build()) })
	if first < 0 || len(s.running) >= max(s.opts.jobs, 1) {
		return job{}, false
	}
	next := s.waiting[first]
	s.waiting = slices.Delete(s.waiting, first, first+1)
	s.running = append(s.running, next)
	return next, true
}

func (s *schedule) describe() string {
	var parts []string
	if len(s.builds) > 0 {
		parts = append(parts, fmt.Sprintf("compiling for %s, %d packages so far", s.builds[0], s.compiled))
	}
	if len(s.running) > 0 {
		var names []string
		for _, j := range s.running {
			names = append(names, j.String())
		}
		parts = append(parts, "testing "+strings.Join(names, ", "))
	}
	parts = append(parts, fmt.Sprint(len(s.waiting), " more to start"))
	return strings.Join(parts, "; ")
}
