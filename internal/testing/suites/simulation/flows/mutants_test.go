package flows

import (
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/ruleout"
)

func withoutRules() ruleout.Simulation {
	return ruleout.Simulation{ModuleRoot: "../../../../..", Groups: []ruleout.Group{{Rules: ruleout.Rules(rules), LastSeed: 60_000}}}
}

// Whoever moves a rule in the library learns of it at once, and not only in make thorough.
func TestRulesAreInTheSource(t *testing.T) { withoutRules().CheckSource(t) }

// The simulation fails without each of the rules.
func TestMissingRulesAreFound(t *testing.T) { withoutRules().FindEach(t) }
