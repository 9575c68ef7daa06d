package main

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"
)

// With these limits a summary has at most 20 lines, so that it fits on a screen of 24 together
// with the last words of go run and make.
const (
	shownReasons  = 4
	shownFailures = 4
	repeatedTests = 3   // with more failed tests, the command repeats the whole package
	lineLength    = 100 // in characters; a command is never cut
)

// A summary sums up the results of a run.
type summary struct {
	opts    options
	passed  int
	failed  []result       // in the order in which they ended
	skipped map[string]int // the number of tests, by reason
}

func (s *summary) add(ended result) {
	s.passed += ended.passed
	if len(ended.failed) > 0 {
		s.failed = append(s.failed, ended)
	}
	for _, reason := range ended.skipped {
		s.skipped[reason]++
	}
}

func (s *summary) text(elapsed time.Duration) string {
	failed, skipped := 0, 0
	for _, r := range s.failed {
		failed += len(r.failed)
	}
	for _, count := range s.skipped {
		skipped += count
	}
	total := fmt.Sprintf("%d passed, %d failed, %d skipped in %v", s.passed, failed, skipped, elapsed)
	return strings.Join(slices.Concat([]string{""}, s.skipLines(), s.failureLines(), s.omissionLines(), []string{total}), "\n")
}

// skipLines counts the skipped tests by reason, the most frequent first.
func (s *summary) skipLines() []string {
	if len(s.skipped) == 0 {
		return nil
	}
	reasons := slices.Sorted(maps.Keys(s.skipped))
	slices.SortStableFunc(reasons, func(a, b string) int { return cmp.Compare(s.skipped[b], s.skipped[a]) })
	lines := []string{"Skipped (EVENTS=file keeps their names):"}
	others := 0
	for i, reason := range reasons {
		if i >= shownReasons {
			others += s.skipped[reason]
			continue
		}
		lines = append(lines, cut(fmt.Sprintf("%5d  %s", s.skipped[reason], reason)))
	}
	if others > 0 {
		lines = append(lines, fmt.Sprintf("%5d  for other reasons", others))
	}
	return lines
}

func (s *summary) failureLines() []string {
	if len(s.failed) == 0 {
		return nil
	}
	lines := []string{"Failed, with the command that repeats it (the output is above):"}
	var others []string
	for i, r := range s.failed {
		if i >= shownFailures {
			others = append(others, r.job.String())
			continue
		}
		lines = append(lines, cut(fmt.Sprintf("  %s: %s", r.job, strings.Join(r.failed, ", "))), "      "+s.repeatCommand(r))
	}
	if len(others) > 0 {
		lines = append(lines, cut(fmt.Sprintf("  and %d more: %s", len(others), strings.Join(others, ", "))))
	}
	return lines
}

func (s *summary) repeatCommand(r result) string {
	command := fmt.Sprintf("make %s MATCH='^%s$'", s.opts.target, regexp.QuoteMeta(r.job.folder))
	var tests []string
	for _, name := range r.failed {
		test, _, _ := strings.Cut(name, "/")
		if !slices.Contains(tests, test) {
			tests = append(tests, test)
		}
	}
	if len(tests) > repeatedTests || slices.Contains(tests, wholePackage) {
		return command
	}
	return fmt.Sprintf("%s RUN='^(%s)$'", command, strings.Join(tests, "|"))
}

// omissionLines names the stages that the run has left out.
func (s *summary) omissionLines() []string {
	switch {
	case s.opts.noDetector != nil:
		return []string{cut("Not run: the race detector: " + strings.ReplaceAll(s.opts.noDetector.Error(), "\n", " "))}
	case s.opts.stage == allStages:
		return nil
	}
	var targets []string
	for _, other := range []stage{core, slow, modes, modules, releases} {
		if other != s.opts.stage {
			targets = append(targets, other.target())
		}
	}
	return []string{fmt.Sprintf("Not run: make %s race. To run all stages: make test-all", strings.Join(targets, " "))}
}

func cut(line string) string {
	if characters := []rune(line); len(characters) > lineLength {
		return string(characters[:lineLength-1]) + "…"
	}
	return line
}
