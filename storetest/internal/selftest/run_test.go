package storetest

import (
	"context"
	"regexp"
	"testing"
)

// verdictOf returns what f reports.
func verdictOf(t *testing.T, f func(t T)) Verdict {
	t.Helper()
	return Case{Group: "test", Name: "case", Run: func(t T, _ Harness) { f(t) }}.Try(t.Context(), Harness{})
}

func TestGoodStorePassesEveryCase(t *testing.T) { Run(t, goodHarness()) }

func TestCaseNamesAreStableAndUnique(t *testing.T) {
	seen := map[string]bool{}
	for _, c := range Cases() {
		if seen[c.String()] || !regexp.MustCompile(`^[a-z]+/[a-z][a-z_]*$`).MatchString(c.String()) || c.Run == nil {
			t.Errorf("%s is a duplicate, or not lower-case with underscores, or has no function", c)
		}
		seen[c.String()] = true
	}
}

// narrow returns a harness whose stores have other methods.
func narrow(h Harness, to func(b *broken) Backend) Harness {
	return Harness{New: func(t T) Opener {
		open := h.New(t)
		return func(ctx context.Context, o OpenOptions) (Backend, error) {
			b, err := open(ctx, o)
			if err != nil {
				return nil, err
			}
			return to(b.(*broken)), nil
		}
	}}
}

func TestRunGroupsKnowsItsGroups(t *testing.T) {
	if cases, err := casesOf([]string{"values", "kill"}); err != nil || len(cases) != len(valueCases)+len(schemaCases)+len(killCases)+1 { // and one of rowOutageCases
		t.Errorf("%d cases, %v", len(cases), err)
	}
	for _, groups := range [][]string{nil, {"wires"}} {
		if _, err := casesOf(groups); err == nil {
			t.Errorf("%q is a group", groups)
		}
	}
}
