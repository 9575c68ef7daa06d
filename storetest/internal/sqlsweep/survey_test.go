package sqlsweep

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign/storetest"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// A survey is a run of some cases on the unchanged example. It yields the statements to mutate, and spares each mutant
// the cases that never reach it.
type survey struct {
	ddl   string
	cases []surveyedCase // the quickest first
}

type surveyedCase struct {
	storetest.Case
	took     time.Duration
	isRandom bool
	uses     map[use]bool
}

// A use is a statement that a method of the store has sent.
type use struct {
	statement
	method string
}

// isBeyondPlainRun reports whether a need is one that only [storetest.Run] checks, and that a plain adapter does not
// meet.
func isBeyondPlainRun(need storetest.Need) bool {
	return need == storetest.NeedFlows || strings.HasSuffix(string(need), suite.OfHarness)
}

// newSurvey fails the test if a case fails, because that case would seem to find every mutant.
func newSurvey(t *testing.T, harness func(*mutant) storetest.Harness, isWanted func(storetest.Case) bool) *survey {
	s := &survey{}
	for _, c := range storetest.Cases() {
		if !isWanted(c) || slices.ContainsFunc(c.Needs, isBeyondPlainRun) {
			continue
		}
		var mu sync.Mutex
		uses := map[use]bool{}
		observer := &mutant{observe: func(sent statement, method string) {
			mu.Lock()
			defer mu.Unlock()
			switch {
			case strings.Contains(sent.text, "CREATE TABLE"):
				s.ddl = sent.text
			case tablePattern.MatchString(sent.text): // the idle limit touches no table, and has its own test
				uses[use{sent, method}] = true
			}
		}}
		began := time.Now()
		verdict := c.Try(t.Context(), harness(observer))
		require.Empty(t, verdict.Failures, "%s fails without a mutant", c)
		log := strings.Join(verdict.Log, "\n")
		if !strings.Contains(log, "not run;") {
			s.cases = append(s.cases, surveyedCase{c, time.Since(began), strings.Contains(log, "-rapid.seed"), uses})
		}
	}
	slices.SortFunc(s.cases, func(a, b surveyedCase) int { return cmp.Compare(a.took, b.took) })
	return s
}

// uses returns those of all cases, each once and in a fixed order.
func (s *survey) uses() []use {
	all := map[use]bool{}
	for _, c := range s.cases {
		maps.Copy(all, c.uses)
	}
	return slices.SortedFunc(maps.Keys(all), func(a, b use) int {
		return cmp.Or(cmp.Compare(a.String(), b.String()), cmp.Compare(a.text, b.text), cmp.Compare(a.method, b.method))
	})
}

func (c surveyedCase) reaches(m mutant) bool {
	for u := range c.uses {
		isTarget := m.target == statement{} || m.target == u.statement
		isInMethod := m.method == "" || m.method == u.method
		if isTarget && isInMethod && strings.Contains(u.text, m.table) {
			return true
		}
	}
	return false
}

// find returns the name of the first case that fails on the mutant, and its failure. Both are empty if the mutant
// survives.
//
// A mutant can keep a case retrying for minutes, so the cases get less patience than usual. A mutant that still reaches
// its deadline fails the test, because it would prove nothing about the suite.
func find(t *testing.T, cases []surveyedCase, m mutant, h storetest.Harness) (name, failure string) {
	const patience, deadline = 10 * time.Second, 10 * time.Minute
	ctx, cancel := context.WithTimeout(suite.WithPatience(t.Context(), patience), deadline)
	defer cancel()
	for _, c := range cases {
		if !c.reaches(m) {
			continue
		}
		verdict := c.Try(ctx, h)
		require.NoError(t, ctx.Err(), "in %s", c)
		if verdict.Failed() {
			require.NotRegexp(t, `syntax error|no such column|missing .*argument`, verdict.Failures[0], "the mutant is no valid SQL")
			return c.String(), verdict.Failures[0]
		}
	}
	return "", ""
}
