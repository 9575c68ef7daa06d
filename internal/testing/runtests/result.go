package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// wholePackage stands for the name of a test if a job fails outside of its tests.
const wholePackage = "(the whole package)"

// A result is what a job has found.
type result struct {
	job     job
	events  []byte            // the output of go test -json
	text    string            // what go test prints without -json and -v
	passed  int               // tests and subtests
	failed  []string          // the names of tests; not empty if the job has failed
	skipped map[string]string // the reason, by the name of the test
}

// An event is a line of go test -json. See go doc test2json.
type event struct {
	Action string
	Test   string
	Output string
}

var (
	framing  = regexp.MustCompile(`^=== (RUN|PAUSE|CONT|NAME) |^\s*--- (PASS|SKIP): `)
	position = regexp.MustCompile(`^\S+\.go:\d+: `)
)

// newResult reads the events of a job. exitErr, the error of go test, decides whether it has failed.
func newResult(j job, events []byte, exitErr error) result {
	r := result{job: j, events: events, skipped: map[string]string{}}
	var packageLines []string
	// Tests leave this map when they pass or are skipped. After a crash, unfinished ones stay in it.
	testLines := map[string][]string{}
	for line := range bytes.Lines(events) {
		var e event
		if json.Unmarshal(line, &e) != nil {
			e = event{Output: string(line)}
		}
		switch {
		case framing.MatchString(e.Output):
		case e.Test == "":
			packageLines = append(packageLines, e.Output)
		case e.Action == "pass":
			r.passed++
			delete(testLines, e.Test)
		case e.Action == "skip":
			r.skipped[e.Test] = cmp.Or(position.ReplaceAllString(lastLine(testLines[e.Test]), ""), "no reason given")
			delete(testLines, e.Test)
		case e.Action == "fail":
			r.failed = append(r.failed, e.Test)
		case strings.HasPrefix(strings.TrimSpace(e.Output), "--- FAIL: "+e.Test+" "):
			testLines[e.Test] = slices.Insert(testLines[e.Test], 0, e.Output)
		default:
			testLines[e.Test] = append(testLines[e.Test], e.Output)
		}
	}
	if exitErr == nil {
		r.text = lastLine(packageLines)
		r.failed = nil // a test has only printed the failure of a program that it ran
		return r
	}
	var lines []string
	for _, test := range slices.Sorted(maps.Keys(testLines)) {
		lines = append(lines, testLines[test]...)
	}
	if len(r.failed) == 0 {
		r.failed = []string{wholePackage}
		lines = append(lines, fmt.Sprintf("%s: %v\n", j, exitErr))
	}
	r.text = strings.TrimRight(strings.Join(append(lines, packageLines...), ""), "\n")
	return r
}

func lastLine(output []string) string {
	text := strings.TrimSpace(strings.Join(output, ""))
	return strings.TrimSpace(text[strings.LastIndexByte(text, '\n')+1:])
}
