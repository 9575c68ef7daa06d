// Command skipped reads the events of go test -json from its standard input, and says which tests were skipped. It counts them by
// their reason, because gotestsum prints three lines for each.
//
// With -args, it prints the arguments for go test that run the skipped top-level tests instead. So make test-all adds to make test
// what -short has left out, and repeats nothing.
package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
)

func main() {
	wantsArguments := flag.Bool("args", false, "print the arguments for go test that run the skipped top-level tests")
	flag.Parse()
	reasons, err := readReasons(os.Stdin)
	if err != nil {
		fmt.Fprintln(os.Stderr, "skipped:", err)
		os.Exit(1)
	}
	if *wantsArguments {
		fmt.Println(formatArguments(reasons))
		return
	}
	fmt.Print(formatSummary(reasons))
}

// A testName identifies a test or a subtest.
type testName struct{ Package, Test string }

// An event is a line of go test -json: see go doc test2json.
type event struct {
	testName
	Action string
	Output string
}

// logLine matches the first line of what t.Log and t.Skip print.
var logLine = regexp.MustCompile(`^\s+\S+\.go:\d+: (.*)`)

// readReasons returns the skipped tests. The reason of each is the last message that it has logged.
func readReasons(events io.Reader) (map[testName]string, error) {
	lastMessages := map[testName]string{}
	reasons := map[testName]string{}
	for decoder := json.NewDecoder(events); ; {
		var e event
		switch err := decoder.Decode(&e); {
		case errors.Is(err, io.EOF):
			return reasons, nil
		case err != nil:
			return nil, fmt.Errorf("read the events: %w", err)
		}
		if match := logLine.FindStringSubmatch(e.Output); match != nil {
			lastMessages[e.testName] = match[1]
		}
		// A package without tests is skipped too, and has no test's name.
		if e.Action == "skip" && e.Test != "" {
			reasons[e.testName] = cmp.Or(lastMessages[e.testName], "no reason given")
		}
	}
}

// formatSummary returns a line for each reason, the most frequent first.
func formatSummary(reasons map[testName]string) string {
	counts := map[string]int{}
	for _, reason := range reasons {
		counts[reason]++
	}
	byCount := func(a, b string) int { return cmp.Or(cmp.Compare(counts[b], counts[a]), cmp.Compare(a, b)) }
	var text strings.Builder
	for _, reason := range slices.SortedFunc(maps.Keys(counts), byCount) {
		fmt.Fprintf(&text, "%5d skipped: %s\n", counts[reason], reason)
	}
	return text.String()
}

// formatArguments returns the flag -run and the packages of the skipped top-level tests. One pattern serves all packages, so it can
// also match a namesake that has already run.
func formatArguments(reasons map[testName]string) string {
	tests := map[string]bool{}
	packages := map[string]bool{}
	for name := range reasons {
		if !strings.Contains(name.Test, "/") {
			tests[name.Test] = true
			packages[name.Package] = true
		}
	}
	pattern := "-run=^(" + strings.Join(slices.Sorted(maps.Keys(tests)), "|") + ")$"
	return strings.Join(append([]string{pattern}, slices.Sorted(maps.Keys(packages))...), " ")
}
