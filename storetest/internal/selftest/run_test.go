package selftest

import (
	"context"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/storetest/internal/cases/outages"
	"github.com/countersign/countersign/storetest/internal/cases/values"
	"github.com/countersign/countersign/storetest/internal/catalogue"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// verdictOf returns what f reports.
func verdictOf(t *testing.T, f func(t suite.T)) suite.Verdict {
	t.Helper()
	return suite.Case{Group: "test", Name: "case", Run: func(t suite.T, _ suite.Harness) { f(t) }}.Try(t.Context(), suite.Harness{})
}

// So a mutant is killed for its fault, and not for the harness that all mutants share.
func TestGoodStorePassesEveryCase(t *testing.T) {
	tier.Thorough(t)
	catalogue.Run(t, goodHarness())
}

// This is the short form of the tests of the good store and of the mutants.
func TestSuiteTellsAGoodStoreFromABrokenOne(t *testing.T) {
	good := goodHarness()
	good.Rounds = 2
	for _, m := range []mutant{ownerMutants[0], eventMutants[0], queueMutants[0], limitMutants[0], relayMutants[0], ackMutants[0]} {
		c := caseNamed(t, strings.Fields(m.found)[0])
		assert.Empty(t, c.Try(t.Context(), good).Failures, "%s on the good store", c)
		assert.True(t, finds(t.Context(), c, m.fault.harness()), "%s on a store that %s", c, m.name)
	}
}

func TestCaseNamesAreStableAndUnique(t *testing.T) {
	seen := map[string]bool{}
	for _, c := range catalogue.Cases() {
		if seen[c.String()] || !regexp.MustCompile(`^[a-z]+/[a-z][a-z_]*$`).MatchString(c.String()) || c.Run == nil {
			t.Errorf("%s is a duplicate, or not lower-case with underscores, or has no function", c)
		}
		seen[c.String()] = true
	}
}

// narrow returns a harness whose stores have other methods.
func narrow(h suite.Harness, to func(b *broken) suite.Backend) suite.Harness {
	return suite.Harness{New: func(t suite.T) suite.Opener {
		open := h.New(t)
		return func(ctx context.Context, o suite.OpenOptions) (suite.Backend, error) {
			b, err := open(ctx, o)
			if err != nil {
				return nil, err
			}
			return to(b.(*broken)), nil
		}
	}}
}

func TestRunGroupsKnowsItsGroups(t *testing.T) {
	if cases, err := catalogue.CasesOf([]string{"values", "kill"}); err != nil || len(cases) != len(values.Cases)+len(values.SchemaCases)+len(outages.KillCases)+1 { // and one of rows.OutageCases
		t.Errorf("%d cases, %v", len(cases), err)
	}
	for _, groups := range [][]string{nil, {"wires"}} {
		if _, err := catalogue.CasesOf(groups); err == nil {
			t.Errorf("%q is a group", groups)
		}
	}
}
