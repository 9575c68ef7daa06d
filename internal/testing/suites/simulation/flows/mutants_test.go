package flows

import (
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/ruleout"
)

func withoutRules() ruleout.Simulation {
	s := ruleout.Simulation{ModuleRoot: "../../../../..", Flags: []string{"-seeds=100000"}}
	for _, r := range rules {
		s.Rules = append(s.Rules, ruleout.Rule(r))
	}
	return s
}

// Whoever moves a rule in the library learns of it at once, and not only in make thorough.
func TestRulesAreInTheSource(t *testing.T) { withoutRules().CheckSource(t) }

// The simulation fails without each of the rules.
func TestMissingRulesAreFound(t *testing.T) { withoutRules().FindEach(t) }
