//go:build releases

// The tag keeps the harness, which imports every backend, the CLI and the console, out of the quick tests.

package flow_test

import (
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/recipe"
	"github.com/countersign/countersign/internal/testing/harness/tier"
)

// checkSample checks a recipe under some conditions, and in make thorough under all. A flow has so many commits that
// all conditions take over a hundred runs. The simulation of flows fails their commits in CI.
func checkSample(t *testing.T, r recipe.Recipe, sample ...recipe.Condition) {
	t.Helper()
	if tier.IsThorough() {
		r.Check(t)
		return
	}
	for _, c := range sample {
		r.Expect(t, c)
	}
}
