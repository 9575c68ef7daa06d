package main

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"unicode/utf8"

	"github.com/stretchr/testify/assert"
)

func TestSummaryOfManyFailuresFitsOnAScreen(t *testing.T) {
	s := summary{opts: options{stage: core, target: "test"}, skipped: map[string]int{}}
	for n := range 50 {
		ended := result{job: job{testPackage: testPackage{folder: fmt.Sprint("folder", n)}}}
		for test := range 20 {
			ended.failed = append(ended.failed, fmt.Sprint("TestNumber", test))
		}
		ended.skipped = map[string]string{"TestRare": strings.Repeat("long ", 30+n), "TestFrequent": "no server"}
		s.add(ended)
	}
	s.skipped["another"] = 2
	s.skipped["a second"] = 2
	s.skipped["a third"] = 2
	text := s.text(time.Minute)
	lines := strings.Split(text, "\n")
	assert.LessOrEqual(t, len(lines), 20, text)
	for _, line := range lines {
		assert.LessOrEqual(t, utf8.RuneCountInString(line), lineLength, line)
	}
	assert.Contains(t, text, ":\n   50  no server\n")
	assert.Contains(t, text, "\n   50  for other reasons\n")
	assert.Contains(t, text, "\n      make test MATCH='^folder0$'\n")
	assert.Contains(t, text, "\n  and 46 more: folder4, ")
	assert.Equal(t, "0 passed, 1000 failed, 106 skipped in 1m0s", lines[len(lines)-1])
}

func TestStatusIsPrintedOnlyAfterSilence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		r := newReport(&out, options{})
		s := schedule{builds: []build{{module: ".", hasRace: true}}, compiled: 7, waiting: make([]job, 2)}
		s.running = []job{{testPackage: testPackage{folder: "once"}}}
		for range 15 {
			time.Sleep(time.Second)
			r.breakSilence(quietTime, s.describe())
		}
		assert.Equal(t, "[10s] compiling for the library (race), 7 packages so far; testing once; 2 more to start\n", out.String())
	})
}
